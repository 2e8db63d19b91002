//! The rows of the current partition that window calls may still read. Positions count from the
//! partition's first row.

use std::collections::VecDeque;

use sql_executor::Row;
use sql_types::{Budget, Datum, Result, row_size};

pub(super) struct Partition {
    /// The operands of each row, and the number of its peer group.
    rows: VecDeque<(Row, usize)>,
    dropped: usize,
    last_group: usize,
    /// Whether the last row has been added.
    pub(super) is_complete: bool,
    memory: Budget,
}

fn charge(operands: &[Datum]) -> usize {
    row_size(operands) + size_of::<usize>()
}

impl Partition {
    pub(super) fn new(memory: Budget) -> Self {
        Self {
            rows: VecDeque::new(),
            dropped: 0,
            last_group: 0,
            is_complete: false,
            memory,
        }
    }

    /// The number of rows so far, including dropped ones.
    pub(super) fn len(&self) -> usize {
        self.dropped + self.rows.len()
    }

    pub(super) fn operands(&self, row: usize) -> &[Datum] {
        &self.rows[row - self.dropped].0
    }

    pub(super) fn group(&self, row: usize) -> usize {
        self.rows[row - self.dropped].1
    }

    /// Limits a position to the end of the partition. Returns `None` if that takes more rows to
    /// decide.
    pub(super) fn clamp(&self, position: usize) -> Option<usize> {
        (position <= self.len() || self.is_complete).then(|| position.min(self.len()))
    }

    pub(super) fn push(&mut self, operands: Row, starts_group: bool) -> Result<()> {
        self.memory.charge_bytes(charge(&operands))?;
        self.last_group += usize::from(starts_group);
        self.rows.push_back((operands, self.last_group));
        Ok(())
    }

    pub(super) fn drop_before(&mut self, row: usize) {
        let count = row.saturating_sub(self.dropped);
        let bytes: usize = self
            .rows
            .drain(..count)
            .map(|(operands, _)| charge(&operands))
            .sum();
        self.memory.resize(self.memory.bytes() - bytes);
        self.dropped += count;
    }

    pub(super) fn clear(&mut self) {
        self.rows.clear();
        self.memory.clear();
        self.dropped = 0;
        self.last_group = 0;
        self.is_complete = false;
    }
}
