//! The log's metadata, as a function of its records. Live updates and recovery both go through
//! [`LogState::apply`].

use super::record::{Body, Checkpoint, Command, HardState, Position, Record};
use std::ops::Range;

#[derive(Clone)]
pub(crate) struct LogState {
    pub(crate) hard: HardState,
    pub(crate) commit: u64,
    /// The state after the last entry.
    pub(crate) tail: Checkpoint,
    /// The state before the first entry, and after each entry that is not the next fragment. Other
    /// states follow by counting.
    checkpoints: Vec<Checkpoint>,
    /// For each fragmented batch, the indexes from its first fragment to just before its last.
    incomplete: Vec<Range<u64>>,
}

impl Default for LogState {
    fn default() -> LogState {
        LogState {
            hard: HardState::default(),
            commit: 0,
            tail: Checkpoint::default(),
            checkpoints: vec![Checkpoint::default()],
            incomplete: Vec::new(),
        }
    }
}

impl LogState {
    /// The position before the first entry.
    pub(crate) fn base(&self) -> Position {
        self.checkpoints[0].position
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.tail.position.index
    }

    fn count_up_to(&self, index: u64) -> usize {
        self.checkpoints
            .partition_point(|checkpoint| checkpoint.position.index <= index)
    }

    /// The state after the entry at `index`, if the log covers it.
    pub(crate) fn checkpoint(&self, index: u64) -> Option<Checkpoint> {
        let mut checkpoint = self.checkpoints[..self.count_up_to(index)]
            .last()
            .filter(|_| index <= self.last_index())?
            .clone();
        checkpoint.next_fragment += index - checkpoint.position.index;
        checkpoint.position.index = index;
        Some(checkpoint)
    }

    pub(crate) fn committed(&self) -> Checkpoint {
        self.checkpoint(self.commit)
            .expect("the log covers its commit index")
    }

    pub(crate) fn contains(&self, position: Position) -> bool {
        self.checkpoint(position.index)
            .is_some_and(|found| found.position == position)
    }

    /// The highest committed index that is not within a batch. Replay can reach it without further
    /// commits.
    pub(crate) fn last_boundary(&self) -> u64 {
        let batch = self.incomplete.get(
            self.incomplete
                .partition_point(|batch| batch.end <= self.commit),
        );
        batch.map_or(self.commit, |batch| self.commit.min(batch.start - 1))
    }

    fn restart(&mut self, checkpoint: &Checkpoint) {
        self.incomplete.clear();
        self.checkpoints = vec![checkpoint.clone()];
        self.tail = checkpoint.clone();
    }

    pub(crate) fn apply(&mut self, record: &Record) -> Result<(), &'static str> {
        match record {
            Record::Entry(entry) => {
                if entry.position.index != self.last_index() + 1
                    || entry.position.term < self.tail.position.term
                {
                    return Err("an entry is out of sequence");
                }
                let index = entry.position.index;
                let same_term = entry.position.term == self.tail.position.term;
                let open = self
                    .incomplete
                    .last_mut()
                    .filter(|batch| same_term && batch.end == index);
                let is_incomplete = if self.tail.advance(entry) {
                    matches!(
                        &entry.body,
                        Body::Command(Command::Fragment(fragment)) if !fragment.last
                    )
                } else {
                    self.checkpoints.push(self.tail.clone());
                    open.is_some()
                };
                match open {
                    Some(batch) if is_incomplete => batch.end += 1,
                    None if is_incomplete => self.incomplete.push(index..index + 1),
                    _ => {}
                }
            }
            Record::Truncate(tail) if tail.position.index < self.commit => {
                return Err("a committed entry is truncated");
            }
            Record::Truncate(tail) if self.contains(tail.position) => {
                self.checkpoints
                    .truncate(self.count_up_to(tail.position.index));
                self.incomplete.retain_mut(|batch| {
                    batch.end = batch.end.min(tail.position.index + 1);
                    batch.start < batch.end
                });
                self.tail = (**tail).clone();
            }
            // The position is in a segment that was deleted.
            Record::Truncate(tail) => self.restart(tail),
            Record::State(hard) => {
                let snapshot = &hard.snapshot;
                if snapshot.index() >= self.base().index
                    && !self.contains(snapshot.checkpoint.position)
                {
                    self.restart(&snapshot.checkpoint);
                }
                self.commit = self.commit.max(snapshot.index());
                self.hard = (**hard).clone();
            }
            Record::Commit(index) if *index > self.last_index() => {
                return Err("the commit index is beyond the last entry");
            }
            Record::Commit(index) => self.commit = self.commit.max(*index),
        }
        Ok(())
    }

    /// Forgets the entries up to `index`.
    pub(crate) fn purge(&mut self, index: u64) {
        if let Some(base) = self.checkpoint(index) {
            self.checkpoints.splice(..self.count_up_to(index), [base]);
            self.incomplete.retain(|batch| batch.end > index);
        }
    }

    /// The first records of a segment, which make it independent of earlier ones.
    pub(crate) fn preamble(&self) -> Vec<Record> {
        vec![
            Record::Truncate(Box::new(self.tail.clone())),
            Record::State(Box::new(self.hard.clone())),
            Record::Commit(self.commit),
        ]
    }
}
