//! The checks and triggers that a transaction has postponed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::metadata::Oid;
use sql_planner::objects::Deferral;
use sql_types::internal::TypeArena;

use crate::evaluation::statement_state::TriggerCall;
use crate::foundation::Row;
use crate::foundation::spillable::Spillable;

pub(crate) struct Pending {
    /// The constraint or constraint trigger.
    pub(crate) constraint: Oid,
    pub(crate) deferral: Deferral,
    /// The table whose change caused it.
    pub(crate) source: Oid,
    pub(crate) work: Work,
}

pub(crate) enum Work {
    /// The referencing table, and key values of its foreign key.
    ForeignKey(Oid, KeyEvent, Spillable<BTreeSet<Row>>),
    /// An index, and the keys of rows that may violate its unique or exclusion constraint.
    Index(Oid, Spillable<Vec<Bytes>>),
    Trigger(TriggerCall),
}

/// Why key values need checking.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyEvent {
    Referenced,
    Removed,
    /// Removed under `RESTRICT`, which no replacement row satisfies.
    Restricted,
}

/// The effect of `SET CONSTRAINTS`.
#[derive(Clone, Default)]
struct Timing {
    all: Option<bool>,
    named: BTreeMap<Oid, bool>,
}

/// The list only grows, so a savepoint is a position in it.
#[derive(Default)]
pub(crate) struct DeferredChecks {
    checks: Vec<Arc<Pending>>,
    first_pending: usize,
    timing: Timing,
    /// The session's arena once anything has been postponed. It keeps the types in the work's rows
    /// and tables.
    _types: Option<TypeArena>,
}

/// The state of [`DeferredChecks`] at a savepoint.
#[derive(Clone)]
pub(crate) struct DeferredMark {
    pending: std::ops::Range<usize>,
    timing: Timing,
}

impl DeferredChecks {
    pub(crate) fn mark(&self) -> DeferredMark {
        DeferredMark {
            pending: self.first_pending..self.checks.len(),
            timing: self.timing.clone(),
        }
    }

    pub(crate) fn restore(&mut self, mark: DeferredMark) {
        self.checks.truncate(mark.pending.end);
        self.first_pending = mark.pending.start;
        self.timing = mark.timing;
    }

    /// Sets the timing of some constraints, or of all.
    pub(crate) fn set_timing(&mut self, constraints: Option<Vec<Oid>>, deferred: bool) {
        match constraints {
            Some(constraints) => self
                .timing
                .named
                .extend(constraints.into_iter().map(|oid| (oid, deferred))),
            None => {
                self.timing = Timing {
                    all: Some(deferred),
                    named: BTreeMap::new(),
                }
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.first_pending == self.checks.len()
    }

    pub(crate) fn is_pending_for(&self, table: Oid) -> bool {
        self.checks[self.first_pending..]
            .iter()
            .any(|check| check.source == table)
    }

    fn defers(
        &self,
        Pending {
            constraint,
            deferral,
            ..
        }: &Pending,
    ) -> bool {
        deferral.deferrable
            && self
                .timing
                .named
                .get(constraint)
                .copied()
                .or(self.timing.all)
                .unwrap_or(deferral.initially_deferred)
    }

    /// Returns the work if it is due now.
    pub(crate) fn postpone(&mut self, pending: Pending, types: &TypeArena) -> Option<Work> {
        if !self.defers(&pending) {
            return Some(pending.work);
        }
        self._types = Some(types.clone());
        self.checks.push(Arc::new(pending));
        None
    }

    pub(crate) fn take_due(&mut self) -> Vec<Arc<Pending>> {
        let (later, due): (Vec<_>, _) = self.checks[self.first_pending..]
            .iter()
            .cloned()
            .partition(|pending| self.defers(pending));
        self.first_pending = self.checks.len();
        self.checks.extend(later);
        due
    }
}
