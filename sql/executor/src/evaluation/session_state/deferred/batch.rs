//! Consecutive postponed checks, whose values are in a temporary file.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use sql_types::{Result, row_size};

use super::{Pending, Work};
use crate::evaluation::Context;
use crate::evaluation::statement_state::TriggerCall;
use crate::foundation::Row;
use crate::foundation::spillable::{Encode, Spillable};

/// The approximate memory of a check without its values, which includes a node of a `BTreeSet`.
const CHECK_BYTES: usize = 512;

#[derive(Clone)]
pub(super) struct Batch {
    /// The positions of its checks in the transaction's list. A rollback can shorten it.
    pub(super) positions: Range<usize>,
    /// The distinct checks, without their values.
    pub(super) templates: Arc<[Pending]>,
    /// For each check, the position of its template.
    checks: Spillable<Vec<(usize, Values)>>,
}

/// What differs between the checks of one template. Each kind of work uses one field.
#[derive(Clone, Default)]
struct Values {
    referenced: BTreeSet<Row>,
    row_keys: Vec<Bytes>,
    old_and_new: (Option<Row>, Option<Row>),
}

impl Batch {
    pub(super) fn spill(start: usize, checks: &[Arc<Pending>], context: &Context) -> Result<Self> {
        let mut templates: Vec<Pending> = Vec::new();
        let mut all_values = Vec::with_capacity(checks.len());
        for check in checks {
            let mut check = Pending::clone(check);
            let mut values = Values::default();
            check.work.swap_values(&mut values);
            let position = templates.iter().rposition(|other| other.is_like(&check));
            let position = position.unwrap_or_else(|| {
                templates.push(check);
                templates.len() - 1
            });
            all_values.push((position, values));
        }
        Ok(Self {
            positions: start..start + checks.len(),
            templates: templates.into(),
            checks: context.spill(&all_values)?,
        })
    }

    /// Its checks at the position `first` and later.
    pub(super) fn load_from(&self, first: usize) -> Result<impl Iterator<Item = Pending>> {
        let checks = self.positions.clone().zip(self.checks.load()?.into_owned());
        let wanted = checks.filter(move |(position, _)| *position >= first);
        Ok(wanted.map(|(_, (template, mut values))| {
            let mut check = self.templates[template].clone();
            check.work.swap_values(&mut values);
            check
        }))
    }
}

impl Pending {
    /// Its approximate memory.
    pub(super) fn bytes(&self) -> usize {
        let rows = |rows: &mut dyn Iterator<Item = &Row>| rows.map(|row| row_size(row)).sum();
        let value_bytes: usize = match &self.work {
            Work::ForeignKey(.., Spillable::Resident(values)) => rows(&mut values.iter()),
            Work::Index(_, Spillable::Resident(keys)) => {
                keys.iter().map(|key| size_of::<Bytes>() + key.len()).sum()
            }
            Work::Trigger(call) => rows(&mut call.old.iter().chain(&call.new)),
            Work::ForeignKey(..) | Work::Index(..) => 0,
        };
        CHECK_BYTES + value_bytes
    }

    /// Whether two checks can share a template. Values that have spilled already stay in theirs.
    fn is_like(&self, other: &Self) -> bool {
        use Spillable::Resident;
        let is_same_work = match (&self.work, &other.work) {
            (
                Work::ForeignKey(child, event, Resident(_)),
                Work::ForeignKey(other_child, other_event, Resident(_)),
            ) => child == other_child && event == other_event,
            (Work::Index(index, Resident(_)), Work::Index(other, Resident(_))) => index == other,
            (Work::Trigger(call), Work::Trigger(other)) => call.is_like(other),
            _ => false,
        };
        is_same_work
            && self.constraint == other.constraint
            && self.deferral == other.deferral
            && self.source == other.source
    }
}

impl Work {
    fn swap_values(&mut self, values: &mut Values) {
        use std::mem::swap;
        match self {
            Self::ForeignKey(.., Spillable::Resident(own)) => swap(own, &mut values.referenced),
            Self::Index(_, Spillable::Resident(own)) => swap(own, &mut values.row_keys),
            Self::Trigger(TriggerCall { old, new, .. }) => {
                swap(old, &mut values.old_and_new.0);
                swap(new, &mut values.old_and_new.1);
            }
            Self::ForeignKey(..) | Self::Index(..) => {}
        }
    }
}

impl Encode for Values {
    fn encode(&self, out: &mut Vec<u8>) {
        self.referenced.encode(out);
        self.row_keys.encode(out);
        self.old_and_new.encode(out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        Ok(Self {
            referenced: Encode::decode(input)?,
            row_keys: Encode::decode(input)?,
            old_and_new: Encode::decode(input)?,
        })
    }
}
