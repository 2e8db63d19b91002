//! Keys that were changed and that somebody outside must hear of before the next command runs: who waits for a key, who watches
//! one, who keeps a copy of it.
//!
//! Nothing is kept while nobody wants to know, and then a verb costs one branch more. It is about what clients could read: a key whose
//! value or deadline was replaced by the same is told of, one that was only looked at is not.

use crate::key::Db;
use crate::shard::Shard;
use crate::storage::record::Record;

/// What became of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It was made, or its value or its deadline was changed.
    Written,
    /// A command removed it.
    Removed,
    /// Its time had come.
    Expired,
    /// The time of some fields of a hash had come; others are left.
    FieldsExpired,
    /// The time of the last fields of a hash had come, and so it is gone.
    Withered,
    /// It had to make room.
    Evicted,
    /// It was not there before; what it became is told next. Only where asked for, see [`Shard::note_news`].
    Made,
    /// It is a stream, and somebody new reads it for one of its groups. Clients see no change.
    Joined,
    /// It is a stream whose entries are as they were: its groups changed, or what it remembers. As in Redis nobody who watches it or keeps a
    /// copy is told.
    Kept,
    /// It is a stream, and an entry that was added to it let old ones go. It was [`Fate::Written`] before that.
    Trimmed,
    /// It is a hash, and a command gave fields of it a deadline that was past, which removed them. It was changed or removed before that.
    FieldsEnded,
    /// Somebody read it, and it was not there. Only where asked for, see above.
    Missed,
}

/// One thing that happened, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Touch<'a> {
    /// To one key.
    Key(Db, &'a [u8], Fate),
    /// To a whole database: it was emptied, or exchanged for another.
    Database(Db),
}

/// What was touched since it was last asked. Its memory is used again and again.
#[derive(Debug, Default)]
pub struct ModifiedKeys {
    /// What happened, and where the key ends in `keys`; it begins where the one before ends.
    marks: Vec<(Db, Option<Fate>, usize)>,
    keys: Vec<u8>,
    /// How many have been looked at by whoever names events.
    named: usize,
}

/// Bytes of keys that stay allocated between two commands.
const KEYS_BYTES_KEPT: usize = 64 * 1024;

/// How lookups counted before [`Shard::pause_lookup_counts`].
#[must_use]
#[derive(Debug)]
pub struct LookupCounts {
    hits: u64,
    misses: u64,
    missed_noted: bool,
}

impl ModifiedKeys {
    /// Each thing that happened, in order.
    pub fn iter(&self) -> impl Iterator<Item = Touch<'_>> {
        self.iter_from(0)
    }

    fn iter_from(&self, index: usize) -> impl Iterator<Item = Touch<'_>> {
        let first = index.checked_sub(1).map_or(0, |before| self.marks[before].2);
        let marks = &self.marks[index..];
        let starts = std::iter::once(first).chain(marks.iter().map(|(.., end)| *end));
        starts.zip(marks).map(|(start, (db, fate, end))| match fate {
            Some(fate) => Touch::Key(*db, &self.keys[start..*end], *fate),
            None => Touch::Database(*db),
        })
    }

    /// Whether nothing happened.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    pub(crate) fn note(&mut self, db: Db, key: &[u8], fate: Option<Fate>) {
        self.keys.extend_from_slice(key);
        self.marks.push((db, fate, self.keys.len()));
    }
}

impl Shard {
    /// Whether what is touched is remembered until [`Shard::take_touched`]. Whoever turns it on takes it after every command and every
    /// [`Shard::tick`]: there is no other bound. What was remembered so far is forgotten when it is turned off.
    pub fn note_touched(&mut self, noted: bool) {
        self.touches_noted = noted;
        if !noted {
            self.touched = ModifiedKeys::default();
        }
    }

    /// Whether what is touched is remembered.
    #[inline]
    pub fn notes_touched(&self) -> bool {
        self.touches_noted
    }

    /// Whether there is something to take; the one question of the fast path.
    #[inline]
    pub fn has_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Takes what was touched. To be given back when it has been looked at, see [`Shard::recycle_touched`].
    pub fn take_touched(&mut self) -> ModifiedKeys {
        std::mem::take(&mut self.touched)
    }

    /// Takes the memory back.
    pub fn recycle_touched(&mut self, mut touched: ModifiedKeys) {
        if self.touched.is_empty() && touched.keys.capacity() <= KEYS_BYTES_KEPT {
            touched.marks.clear();
            touched.keys.clear();
            touched.named = 0;
            self.touched = touched;
        }
    }

    /// Whether keys that were not there before, and keys that somebody looked for in vain, are told of too, while anything is.
    pub fn note_news(&mut self, made: bool, missed: bool) {
        (self.made_noted, self.missed_noted) = (made, missed);
    }

    /// Lookups count neither as hits nor as misses from now on, and nobody is told of keys that are missing: for lookups that a command makes
    /// on its way and that Redis does not make. To be given back to [`Shard::resume_lookup_counts`].
    pub fn pause_lookup_counts(&mut self) -> LookupCounts {
        let missed_noted = std::mem::take(&mut self.missed_noted);
        LookupCounts { hits: self.counts.hits, misses: self.counts.misses, missed_noted }
    }

    /// They count again.
    pub fn resume_lookup_counts(&mut self, counts: LookupCounts) {
        (self.counts.hits, self.counts.misses, self.missed_noted) = (counts.hits, counts.misses, counts.missed_noted);
    }

    /// What was touched since this was last asked; it stays to be taken.
    pub fn touched_lately(&mut self) -> impl Iterator<Item = Touch<'_>> {
        let from = std::mem::replace(&mut self.touched.named, self.touched.marks.len());
        self.touched.iter_from(from)
    }

    /// What became of a record that is over.
    pub(crate) fn fate_of(record: Record<'_>) -> Fate {
        if record.ends_at() == record.deadline() { Fate::Expired } else { Fate::Withered }
    }

    #[inline]
    pub(crate) fn touch_key(&mut self, db: Db, key: &[u8], fate: Fate) {
        if self.touches_noted {
            self.touched.note(db, key, Some(fate));
        }
    }

    pub(crate) fn touch_database(&mut self, db: Db) {
        if self.touches_noted {
            self.touched.note(db, b"", None);
        }
    }
}

#[cfg(test)]
mod tests;
