//! Follows one table's definition, maps the stream's rows to its columns, and queues the work that
//! its changes need.
//!
//! The stream describes a table as it was when a change was made, and the catalog as it is now.
//! Where the two disagree, the change is skipped and the table is copied.

use super::catalog::Table;
use super::definition::Work;
use super::manifest::Entry;
use super::visibility::{Barrier, Unseen};
use crate::postgres::pgoutput::Datum;

pub(super) struct Tracker {
    pub(super) table: Table,
    /// The names and type OIDs in the last `Relation` message.
    streamed_columns: Vec<(String, u32)>,
    /// For each of the table's columns, its index in the stream. `None` if the two disagree.
    layout: Option<Vec<Option<usize>>>,
    /// It starts once `barrier` is passed, so that no change from before its cause can follow.
    pub(super) queued: Work,
    pub(super) barrier: Barrier,
    pub(super) running: Work,
    pub(super) unseen: Unseen,
    /// Whether the manifest is outdated.
    pub(super) is_unsaved: bool,
}

impl Tracker {
    /// Continues from a table's entry in the manifest.
    pub(super) fn new(table: Table, entry: Entry) -> Tracker {
        let work = entry.definition.work_for(&table);
        let mut tracker = Tracker {
            table,
            streamed_columns: Vec::new(),
            layout: None,
            queued: entry.pending,
            barrier: Barrier::New,
            running: Work::default(),
            unseen: Unseen::default(),
            is_unsaved: true,
        };
        if let Some((work, cause)) = work {
            tracker.request(work, cause);
        }
        tracker
    }

    /// Adopts the catalog's definition. Returns whether it has changed.
    pub(super) fn update(&mut self, table: Table) -> bool {
        let previous = std::mem::replace(&mut self.table, table).definition;
        if let Some((work, cause)) = previous.work_for(&self.table) {
            self.request(work, cause);
        }
        self.layout = self.find_layout();
        let has_changed = previous != self.table.definition;
        self.is_unsaved |= has_changed;
        has_changed
    }

    pub(super) fn request(&mut self, work: Work, cause: &str) {
        let mut merged = self.queued.clone();
        merged.merge(work);
        // A copy of the whole table covers any further work.
        if merged != self.queued && !self.queued.needs_copy {
            match merged.needs_copy {
                true => log!("copying: {}: {cause}", self.table.name),
                false => log!("{}: {cause}", self.table.name),
            }
        }
        self.is_unsaved |= merged != self.queued;
        self.queued = merged;
        self.barrier = Barrier::New;
    }

    /// Whether queued work would replace the running work, or there is none to wait for.
    pub(super) fn can_start(&self) -> bool {
        self.queued.needs_copy || (!self.queued.is_empty() && self.running.is_empty())
    }

    /// Running work pauses before a new copy, because the columns that it uses may be gone.
    pub(super) fn is_working(&self) -> bool {
        !self.running.is_empty() && !self.queued.needs_copy
    }

    pub(super) fn finish_work(&mut self) {
        self.running = Work::default();
        self.is_unsaved = true;
    }

    pub(super) fn pending(&self) -> Work {
        let mut pending = self.running.clone();
        pending.merge(self.queued.clone());
        pending
    }

    /// Takes a `Relation` message. Returns whether it fits the known definition.
    pub(super) fn describe_stream(&mut self, columns: &[(&str, u32)]) -> bool {
        let owned = columns
            .iter()
            .map(|(name, type_oid)| ((*name).to_owned(), *type_oid));
        self.streamed_columns = owned.collect();
        self.layout = self.find_layout();
        self.layout.is_some()
    }

    fn find_layout(&self) -> Option<Vec<Option<usize>>> {
        let table = &self.table;
        let mut layout = vec![None; table.columns.len()];
        let mut has_unknown = false;
        for (position, (name, type_oid)) in self.streamed_columns.iter().enumerate() {
            match table.column_index(name) {
                Some(index) if table.columns[index].type_oid != *type_oid => return None,
                Some(index) => layout[index] = Some(position),
                None => has_unknown |= !table.unused_columns.contains(name),
            }
        }
        // An unknown column may be one that the mirror needs, under another name.
        let is_unaffected = table.has_column_list && layout.iter().all(Option::is_some);
        (!has_unknown || is_unaffected).then_some(layout)
    }

    /// A streamed row in the order of the table's columns. One that was added later is NULL.
    pub(super) fn project<'a>(&self, streamed: &[Datum<'a>]) -> Option<Vec<Datum<'a>>> {
        let layout = self
            .layout
            .as_ref()
            .filter(|_| streamed.len() == self.streamed_columns.len())?;
        let value = |position: &Option<usize>| position.map_or(Datum::Null, |at| streamed[at]);
        Some(layout.iter().map(value).collect())
    }

    /// A label must be in the manifest before it is in a key, or its renaming would go unnoticed.
    pub(super) fn has_unknown_label(&self, streamed: &[Datum<'_>]) -> bool {
        let positions = self.layout.iter().flatten();
        self.table
            .columns
            .iter()
            .zip(positions)
            .any(|(column, position)| {
                let value = position.and_then(|at| streamed.get(at)?.text());
                column
                    .labels
                    .as_ref()
                    .zip(value)
                    .is_some_and(|(labels, value)| !labels.contains(value))
            })
    }
}
