//! The checks and triggers that a transaction has postponed.

mod batch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::metadata::Oid;
use sql_planner::objects::Deferral;
use sql_types::{Result, TypeArena};

use self::batch::Batch;
use crate::evaluation::Context;
use crate::evaluation::statement_state::TriggerCall;
use crate::foundation::Row;
use crate::foundation::spillable::{Spillable, is_batch_full};

#[derive(Clone)]
pub(crate) struct Pending {
    /// The constraint or constraint trigger.
    pub(crate) constraint: Oid,
    pub(crate) deferral: Deferral,
    /// The table whose change caused it.
    pub(crate) source: Oid,
    pub(crate) work: Work,
}

#[derive(Clone)]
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

impl Timing {
    fn defers(&self, check: &Pending) -> bool {
        let named = self.named.get(&check.constraint).copied();
        let chosen = named.or(self.all);
        check.deferral.deferrable && chosen.unwrap_or(check.deferral.initially_deferred)
    }
}

/// The list only grows, so a savepoint is a position in it.
#[derive(Default)]
pub(crate) struct DeferredChecks {
    /// The start of the list.
    spilled: Vec<Batch>,
    /// The rest of the list.
    resident: Vec<Arc<Pending>>,
    resident_bytes: usize,
    first_pending: usize,
    timing: Timing,
    /// The session's arena once anything has been postponed. It keeps the types in the work's rows
    /// and tables.
    _types: Option<TypeArena>,
}

/// The checks that were pending at one time. It yields those that were due, in batches.
pub(crate) struct Due {
    spilled: std::vec::IntoIter<Batch>,
    resident: Vec<Arc<Pending>>,
    first: usize,
    timing: Timing,
}

impl Due {
    pub(crate) fn has_spilled(&self) -> bool {
        self.spilled.len() > 0
    }

    pub(crate) fn next_batch(&mut self) -> Result<Option<Vec<Arc<Pending>>>> {
        let mut checks: Vec<_> = match self.spilled.next() {
            Some(batch) => batch.load_from(self.first)?.map(Arc::new).collect(),
            None if self.resident.is_empty() => return Ok(None),
            None => std::mem::take(&mut self.resident),
        };
        checks.retain(|check| !self.timing.defers(check));
        Ok(Some(checks))
    }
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
            pending: self.first_pending..self.len(),
            timing: self.timing.clone(),
        }
    }

    pub(crate) fn restore(&mut self, mark: DeferredMark) {
        let end = mark.pending.end;
        while self
            .spilled
            .pop_if(|last| last.positions.start >= end)
            .is_some()
        {}
        if let Some(last) = self.spilled.last_mut() {
            last.positions.end = last.positions.end.min(end);
        }
        // If the mark was within a batch, this keeps none.
        let kept = (end - self.spilled_len()).min(self.resident.len());
        for check in self.resident.drain(kept..) {
            self.resident_bytes -= check.bytes();
        }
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
        self.first_pending == self.len()
    }

    pub(crate) fn is_pending_for(&self, table: Oid) -> Result<bool> {
        let is_for_table = |check: &Pending| check.source == table;
        let (spilled, resident) = self.pending();
        for batch in spilled {
            // The checks of a template may have been run or rolled back.
            if batch.templates.iter().any(is_for_table)
                && batch
                    .load_from(self.first_pending)?
                    .any(|check| is_for_table(&check))
            {
                return Ok(true);
            }
        }
        Ok(resident.iter().any(|check| is_for_table(check)))
    }

    /// Returns the work if it is due now.
    pub(crate) fn postpone(&mut self, pending: Pending, context: &Context) -> Result<Option<Work>> {
        if !self.timing.defers(&pending) {
            return Ok(Some(pending.work));
        }
        self._types = Some(context.types().clone());
        self.push(Arc::new(pending), context)?;
        Ok(None)
    }

    /// Takes all pending checks if any is due, and adds those that are not to the list again.
    pub(crate) fn take_due(&mut self, context: &Context) -> Result<Option<Due>> {
        let (spilled, resident) = self.pending();
        let templates = spilled.iter().flat_map(|batch| batch.templates.iter());
        let mut kinds = templates.chain(resident.iter().map(Arc::as_ref));
        if kinds.all(|check| self.timing.defers(check)) {
            return Ok(None);
        }
        let due = Due {
            spilled: Vec::from(spilled).into_iter(),
            resident: resident.to_vec(),
            first: self.first_pending,
            timing: self.timing.clone(),
        };
        self.first_pending = self.len();
        let is_later = |check: &Pending| due.timing.defers(check);
        for batch in due.spilled.as_slice() {
            context.check_interrupt()?;
            if batch.templates.iter().any(is_later) {
                for check in batch.load_from(due.first)?.filter(is_later) {
                    self.push(Arc::new(check), context)?;
                }
            }
        }
        for check in due.resident.iter().filter(|check| is_later(check)) {
            self.push(check.clone(), context)?;
        }
        Ok(Some(due))
    }

    fn push(&mut self, check: Arc<Pending>, context: &Context) -> Result<()> {
        if is_batch_full(self.resident_bytes, context.memory()) {
            let batch = Batch::spill(self.spilled_len(), &self.resident, context)?;
            self.spilled.push(batch);
            self.resident.clear();
            self.resident_bytes = 0;
        }
        self.resident_bytes += check.bytes();
        self.resident.push(check);
        Ok(())
    }

    /// The first of the batches may begin with checks that are not pending.
    fn pending(&self) -> (&[Batch], &[Arc<Pending>]) {
        let is_done = |batch: &Batch| batch.positions.end <= self.first_pending;
        let done_batches = self.spilled.partition_point(is_done);
        let done_resident = self.first_pending.saturating_sub(self.spilled_len());
        (
            &self.spilled[done_batches..],
            &self.resident[done_resident..],
        )
    }

    fn spilled_len(&self) -> usize {
        self.spilled.last().map_or(0, |last| last.positions.end)
    }

    fn len(&self) -> usize {
        self.spilled_len() + self.resident.len()
    }
}
