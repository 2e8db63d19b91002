//! Merges sorted writes from memory and from runs. Of several writes of a key, the newest counts.

use super::Write;
use super::run::RunCursor;
use crate::KeyRange;
use sql_types::Result;

/// The keys to read, and their order.
#[derive(Clone, Copy)]
pub(crate) struct Span<'a> {
    /// `None` stands for all keys.
    pub(crate) range: Option<&'a KeyRange>,
    pub(crate) reverse: bool,
}

impl<'a> Span<'a> {
    pub(crate) const ALL: Span<'static> = Span {
        range: None,
        reverse: false,
    };

    pub(crate) fn new(range: &'a KeyRange, reverse: bool) -> Span<'a> {
        Span {
            range: Some(range),
            reverse,
        }
    }

    pub(crate) fn in_order<T>(
        self,
        ascending: impl DoubleEndedIterator<Item = T> + Send + 'a,
    ) -> Box<dyn Iterator<Item = T> + Send + 'a> {
        if self.reverse {
            Box::new(ascending.rev())
        } else {
            Box::new(ascending)
        }
    }
}

/// Writes in the order of a [`Span`].
pub(crate) enum Source<'a> {
    Memory {
        current: Option<Write<'a>>,
        rest: Box<dyn Iterator<Item = Write<'a>> + Send + 'a>,
    },
    Run(RunCursor<'a>),
}

impl<'a> Source<'a> {
    pub(crate) fn of(mut writes: Box<dyn Iterator<Item = Write<'a>> + Send + 'a>) -> Source<'a> {
        Source::Memory {
            current: writes.next(),
            rest: writes,
        }
    }

    pub(crate) fn current(&self) -> Option<Write<'_>> {
        match self {
            Source::Memory { current, .. } => *current,
            Source::Run(cursor) => cursor.current(),
        }
    }

    fn key(&self) -> &[u8] {
        self.current().expect("the source has not ended").0
    }

    pub(crate) fn advance(&mut self) -> Result<()> {
        match self {
            Source::Memory { current, rest } => *current = rest.next(),
            Source::Run(cursor) => cursor.advance()?,
        }
        Ok(())
    }
}

/// A cursor over several sources. It must not be used after an error.
pub(crate) struct Merge<'a> {
    /// Oldest first.
    sources: Vec<Source<'a>>,
    /// The positions of the sources that have not ended, in the reverse order of their turns.
    queue: Vec<usize>,
    reverse: bool,
}

impl<'a> Merge<'a> {
    pub(crate) fn new(span: Span<'_>) -> Merge<'a> {
        Merge {
            sources: Vec::new(),
            queue: Vec::new(),
            reverse: span.reverse,
        }
    }

    /// Adds writes that are newer than all so far.
    pub(crate) fn add(&mut self, source: Source<'a>) {
        if source.current().is_some() {
            self.sources.push(source);
            self.enqueue(self.sources.len() - 1);
        }
    }

    /// Empty sources do not count.
    pub(crate) fn source_count(&self) -> usize {
        self.sources.len()
    }

    pub(crate) fn current(&self) -> Option<Write<'_>> {
        self.sources[*self.queue.last()?].current()
    }

    /// Whether the current write is from one of the `count` oldest sources.
    pub(crate) fn is_from_oldest(&self, count: usize) -> bool {
        self.queue.last().is_some_and(|source| *source < count)
    }

    /// Whether an older source has the current key too.
    pub(crate) fn hides_older_write(&self) -> bool {
        matches!(self.queue[..], [.., older, newest]
            if self.sources[older].key() == self.sources[newest].key())
    }

    /// Moves to the next key.
    pub(crate) fn advance(&mut self) -> Result<()> {
        while self.hides_older_write() {
            let older = self.queue.remove(self.queue.len() - 2);
            self.advance_source(older)?;
        }
        match self.queue.pop() {
            Some(newest) => self.advance_source(newest),
            None => Ok(()),
        }
    }

    fn advance_source(&mut self, source: usize) -> Result<()> {
        self.sources[source].advance()?;
        if self.sources[source].current().is_some() {
            self.enqueue(source);
        }
        Ok(())
    }

    fn enqueue(&mut self, source: usize) {
        let key = self.sources[source].key();
        let comes_later = |other: &usize| {
            let ascending = self.sources[*other].key().cmp(key);
            let by_key = if self.reverse {
                ascending.reverse()
            } else {
                ascending
            };
            by_key.then(source.cmp(other)).is_gt()
        };
        // Sources of different tables do not interleave, so one often stays first.
        let position = if self.queue.last().is_none_or(comes_later) {
            self.queue.len()
        } else {
            self.queue.partition_point(comes_later)
        };
        self.queue.insert(position, source);
    }
}
