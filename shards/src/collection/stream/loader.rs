//! Builds a stream from entries that arrive in order, mostly with the same field names.
//!
//! Names are compared once per run of entries, and the entries of a run are converted in one pass.

use super::node::{Node, put_element};
use super::row::is_full;
use super::{EntryId, NodeLimits, Row, Stream};
use crate::collection::element::Element;
use std::collections::VecDeque;

/// Yields entries that all have the same field names. `None` from any method ends them before the
/// current one. A copy continues from the same place.
pub(crate) trait EntrySource<'a>: Copy {
    /// The source stores IDs relative to `key`.
    fn begin_entry(&mut self, key: EntryId) -> Option<EntryId>;
    /// Called once for each name.
    fn value(&mut self) -> Option<Element<'a>>;
    fn end_entry(&mut self) -> Option<()>;
    /// The size of what has not been read, in Redis' encoding.
    fn redis_bytes_left(&self) -> usize;
}

pub(crate) struct Loader {
    limits: NodeLimits,
    closed: VecDeque<Node>,
    open: Option<Node>,
    last: EntryId,
    /// The encoded field names of the entries in a run.
    run_names: Vec<u8>,
}

impl Loader {
    pub(crate) fn new(limits: NodeLimits) -> Loader {
        Loader {
            limits,
            closed: VecDeque::new(),
            open: None,
            last: EntryId::MIN,
            run_names: Vec::new(),
        }
    }

    /// Sets the field names for [`Loader::push_run`].
    pub(crate) fn set_names(&mut self, names: &[Element<'_>]) {
        self.run_names.clear();
        for name in names {
            name.read(|text| put_element(text, &mut self.run_names));
        }
    }

    /// Appends an entry. `None` if it has no fields, or if its ID is not the greatest.
    pub(crate) fn push<'f>(
        &mut self,
        id: EntryId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) -> Option<()> {
        if fields.len() == 0 || id <= self.last {
            return None;
        }
        self.last = id;
        let limits = self.limits;
        let text_bytes = fields
            .clone()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        if let Some(mut full) = self.open.take_if(|node| is_full(node, limits, text_bytes)) {
            full.close();
            self.closed.push_back(full);
        }
        let node = self
            .open
            .get_or_insert_with(|| Node::new(id, fields.clone()));
        node.push(id, fields);
        Some(())
    }

    /// Takes entries from `source` while they are simple to append, and returns their number. The
    /// next one needs [`Loader::push`].
    pub(crate) fn push_run<'a>(
        &mut self,
        key: EntryId,
        source: &mut impl EntrySource<'a>,
    ) -> usize {
        match &mut self.open {
            Some(node) if node.shared_names() == self.run_names => {
                let count = node.fill(key, source, self.limits);
                self.last = node.last_id();
                count
            }
            _ => 0,
        }
    }

    /// The stream, as if its entries were all that was ever added.
    pub(crate) fn finish(mut self) -> Stream {
        // A run leaves spare capacity, which can be many times the size of a short stream.
        self.open.iter_mut().for_each(Node::close);
        self.closed.extend(self.open);
        let entries = Row::of(self.closed);
        Stream {
            last: self.last,
            added: entries.len() as u64,
            entries,
            ..Stream::default()
        }
    }
}
