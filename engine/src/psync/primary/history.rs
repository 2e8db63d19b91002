//! A replication stream's identity and backlog, from which a replica can resume.

use std::collections::VecDeque;
use std::sync::Arc;

/// Memory overhead per backlog entry.
const PIECE_BYTES: usize = 48;

/// One replication stream. Servers that have the same ID and offset have the same data.
#[derive(Debug)]
pub(super) struct History {
    id: String,
    /// The ID before the last promotion, and the offset up to which it applies.
    previous: Option<(String, u64)>,
    offset: u64,
    backlog: VecDeque<Arc<[u8]>>,
    backlog_bytes: usize,
}

impl History {
    pub(super) fn new(id: String, offset: u64) -> History {
        History {
            id,
            previous: None,
            offset,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn previous(&self) -> Option<(String, u64)> {
        self.previous.clone()
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.backlog_bytes + self.backlog.len() * PIECE_BYTES
    }

    /// Continues under a new ID. A replica that has the old one can resume unless it is ahead.
    pub(super) fn branch(&mut self, id: String) {
        let previous_id = std::mem::replace(&mut self.id, id);
        self.previous = Some((previous_id, self.offset));
    }

    pub(super) fn push(&mut self, piece: Arc<[u8]>, memory_bytes_max: usize) {
        self.offset += piece.len() as u64;
        self.backlog_bytes += piece.len();
        self.backlog.push_back(piece);
        while self.memory_bytes() > memory_bytes_max
            && let Some(oldest) = self.backlog.pop_front()
        {
            self.backlog_bytes -= oldest.len();
        }
    }

    /// What a replica with this ID and offset lacks. `None` if it needs a full sync.
    pub(super) fn after(&self, id: &str, offset: u64) -> Option<Vec<Arc<[u8]>>> {
        let is_on_branch = |(previous_id, end): &(String, u64)| previous_id == id && offset <= *end;
        if id != self.id && !self.previous.as_ref().is_some_and(is_on_branch) {
            return None;
        }
        let missing = usize::try_from(self.offset.checked_sub(offset)?).ok()?;
        let mut skip = self.backlog_bytes.checked_sub(missing)?;
        let mut pieces = Vec::new();
        for piece in &self.backlog {
            if skip >= piece.len() {
                skip -= piece.len();
            } else if skip == 0 {
                pieces.push(piece.clone());
            } else {
                pieces.push(piece[skip..].into());
                skip = 0;
            }
        }
        Some(pieces)
    }
}
