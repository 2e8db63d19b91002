//! Hashes: fields, each with a value, and some with a deadline of their own.

use super::PackLimits;
use super::WrongKind;
use super::elements::{Editor, Elements};
use super::field_ttl_editor::TimedEditor;
use super::pack::Pack;
use crate::key::{Db, Key};
use crate::shard::Shard;
use crate::storage::heap::Handle;
use crate::storage::record::{Deadline, Kind};
use crate::storage::table::Place;

/// A hash that is being changed. Whoever has changed something must [`HashEditor::close`] it.
pub(crate) enum HashEditor<'s, 'k> {
    /// No field has a deadline, and none is given one.
    Plain(Editor<'s, 'k>),
    Timed(TimedEditor<'s, 'k>),
}

impl Shard {
    /// A hash for a client to read. `None` if there is no such key.
    ///
    /// # Errors
    /// If the key holds something else.
    #[inline]
    pub(crate) fn view_hash(&mut self, db: Db, key: &Key<'_>, now: u64) -> Result<Option<Elements<'_>>, WrongKind> {
        Ok(self.view(db, key, Kind::Hash, now)?.map(|view| Elements::of(view, Kind::Hash)))
    }

    /// The same without a trace, and `None` as well if the key holds something else.
    #[inline]
    pub(crate) fn peek_hash(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Elements<'_>> {
        let view = self.peek_view(db, key, Kind::Hash, now).ok().flatten()?;
        Some(Elements::of(view, Kind::Hash))
    }

    /// When a field of a hash ends, if it does. `None` if there is no such field.
    pub fn field_deadline(&self, db: Db, key: &Key<'_>, field: &[u8], now: u64) -> Option<Option<Deadline>> {
        self.peek_hash(db, key, now)?.field(field).map(|field| field.deadline)
    }

    /// Begins to change a hash, which may not be there yet.
    ///
    /// # Errors
    /// If the key holds something else.
    #[inline]
    pub(crate) fn edit_hash<'k>(&mut self, db: Db, key: Key<'k>, now: u64) -> Result<HashEditor<'_, 'k>, WrongKind> {
        let now = self.changes_hash_at(db, &key, now);
        let found = self.locate_live(db, &key, now);
        self.edit_found_hash(db, key, found, now)
    }

    /// The same where what there is at [that moment](Shard::changes_hash_at) was found.
    ///
    /// # Errors
    /// If it is something else.
    pub(crate) fn edit_found_hash<'k>(
        &mut self,
        db: Db,
        key: Key<'k>,
        found: Option<(Place, Handle)>,
        now: u64,
    ) -> Result<HashEditor<'_, 'k>, WrongKind> {
        match found {
            Some((_, handle)) if self.record(handle).kind() != Kind::Hash => Err(WrongKind),
            Some((_, handle)) if self.record(handle).tag().is_timed() => {
                Ok(HashEditor::Timed(TimedEditor::open(self, db, key, found, now)))
            }
            _ => Ok(HashEditor::Plain(Editor::at(self, db, key, Kind::Hash, found, now))),
        }
    }

    /// The same for giving fields deadlines, or taking them away.
    ///
    /// # Errors
    /// If the key holds something else.
    pub(crate) fn edit_fields<'k>(&mut self, db: Db, key: Key<'k>, now: u64) -> Result<TimedEditor<'_, 'k>, WrongKind> {
        let now = self.changes_hash_at(db, &key, now);
        let found = self.locate_hash(db, &key, now)?;
        Ok(TimedEditor::open(self, db, key, found, now))
    }

    /// The moment as of which a hash is changed. Where somebody else says when fields go, none has ended by then: it may be about to live on.
    #[inline]
    pub(crate) fn changes_hash_at(&self, db: Db, key: &Key<'_>, now: u64) -> u64 {
        if !self.keeps_expired() {
            return now;
        }
        let first = self.locate(db, key).and_then(|(_, handle)| self.record(handle).field_ends()).and_then(|ends| ends.first);
        first.map_or(now, |first| now.min(first.0.saturating_sub(1)))
    }

    #[inline]
    fn locate_hash(&self, db: Db, key: &Key<'_>, now: u64) -> Result<Option<(Place, Handle)>, WrongKind> {
        let found = self.locate_live(db, key, now);
        match found {
            Some((_, handle)) if self.record(handle).kind() != Kind::Hash => Err(WrongKind),
            _ => Ok(found),
        }
    }
}

impl HashEditor<'_, '_> {
    /// The value of a field.
    #[inline]
    pub(crate) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        match self {
            HashEditor::Plain(editor) => editor.get(field),
            HashEditor::Timed(editor) => editor.get(field).map(|field| field.value),
        }
    }

    /// Gives a field this value, and no deadline. Whether it is new.
    #[inline]
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        match self {
            HashEditor::Plain(editor) => editor.set(field, value),
            HashEditor::Timed(editor) => editor.set(field, value, None),
        }
    }

    /// Gives a field this value, and leaves it its deadline, which is returned.
    pub(crate) fn update(&mut self, field: &[u8], value: &[u8]) -> Option<Deadline> {
        match self {
            HashEditor::Plain(editor) => {
                editor.set(field, value);
                None
            }
            HashEditor::Timed(editor) => {
                let deadline = editor.get(field).and_then(|field| field.deadline);
                editor.set(field, value, deadline);
                deadline
            }
        }
    }

    /// Whether it was there.
    #[inline]
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        match self {
            HashEditor::Plain(editor) => editor.remove(field),
            HashEditor::Timed(editor) => editor.remove(field),
        }
    }

    /// Puts what has changed in its place; the key goes with the last field. The key's deadline stays.
    #[inline]
    pub(crate) fn close(self) {
        match self {
            HashEditor::Plain(editor) => editor.close(),
            HashEditor::Timed(editor) => editor.close(),
        }
    }
}

impl PackLimits {
    /// Whether a packed hash stays packed with this field and its value.
    pub(crate) fn admits_pair(&self, pack: &Pack<'_>, is_new: bool, field: &[u8], value: &[u8]) -> bool {
        let (count_max, bytes_max) = self.hash;
        pack.len() + usize::from(is_new) <= count_max && field.len() <= bytes_max && value.len() <= bytes_max
    }
}
