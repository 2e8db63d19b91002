//! Reads and edits a hash, with or without field TTLs.

use super::{Editor, TimedEditor};
use crate::collection::WrongKind;
use crate::collection::element::Text;
use crate::collection::elements::Elements;
use crate::key::{Db, Key};
use crate::shard::Shard;
use crate::storage::heap::Handle;
use crate::storage::record::{Deadline, Kind};
use crate::storage::table::Place;

/// An open edit of a hash. The caller must call [`HashEditor::close`] after any change.
pub(crate) enum HashEditor<'s, 'k> {
    /// No field has or will get a TTL.
    Plain(Editor<'s, 'k>),
    Timed(TimedEditor<'s, 'k>),
}

impl Shard {
    /// Reads a hash for a client. `None` if the key does not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    #[inline]
    pub(crate) fn view_hash(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<Elements<'_>>, WrongKind> {
        Ok(self
            .view(db, key, Kind::Hash, now)?
            .map(|view| Elements::of(view, Kind::Hash)))
    }

    /// Like [`Shard::view_hash`], without side effects. Also `None` if the key holds another type.
    #[inline]
    pub(crate) fn peek_hash(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Elements<'_>> {
        let view = self.peek_view(db, key, Kind::Hash, now).ok().flatten()?;
        Some(Elements::of(view, Kind::Hash))
    }

    /// A hash field's expiry time, if it has one. The outer `None` means that the field does not
    /// exist.
    pub fn field_deadline(
        &self,
        db: Db,
        key: &Key<'_>,
        field: &[u8],
        now: u64,
    ) -> Option<Option<Deadline>> {
        self.peek_hash(db, key, now)?.field_deadline(field)
    }

    /// Opens a hash for editing. The key need not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    #[inline]
    pub(crate) fn edit_hash<'k>(
        &mut self,
        db: Db,
        key: Key<'k>,
        now: u64,
    ) -> Result<HashEditor<'_, 'k>, WrongKind> {
        let now = self.changes_hash_at(db, &key, now);
        let found = self.locate_live(db, &key, now);
        self.edit_found_hash(db, key, found, now)
    }

    /// Like [`Shard::edit_hash`], for a key already looked up at the time given by
    /// [`Shard::changes_hash_at`].
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn edit_found_hash<'k>(
        &mut self,
        db: Db,
        key: Key<'k>,
        found: Option<(Place, Handle)>,
        now: u64,
    ) -> Result<HashEditor<'_, 'k>, WrongKind> {
        match found {
            Some((_, handle)) if !self.record(handle).is(Kind::Hash) => Err(WrongKind),
            Some((_, handle)) if self.record(handle).tag().is_timed() => Ok(HashEditor::Timed(
                TimedEditor::open(self, db, key, found, now),
            )),
            _ => Ok(HashEditor::Plain(Editor::at(
                self,
                db,
                key,
                Kind::Hash,
                found,
                now,
            ))),
        }
    }

    /// Like [`Shard::edit_hash`], for setting or clearing field TTLs.
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn edit_fields<'k>(
        &mut self,
        db: Db,
        key: Key<'k>,
        now: u64,
    ) -> Result<TimedEditor<'_, 'k>, WrongKind> {
        let now = self.changes_hash_at(db, &key, now);
        let found = self.locate_hash(db, &key, now)?;
        Ok(TimedEditor::open(self, db, key, found, now))
    }

    /// The timestamp at which to edit a hash. With [`Shard::keep_expired`], it precedes every
    /// field's expiry time, because the primary may be about to extend an expired field.
    #[inline]
    pub(crate) fn changes_hash_at(&self, db: Db, key: &Key<'_>, now: u64) -> u64 {
        if !self.keeps_expired() {
            return now;
        }
        let first = self
            .locate(db, key)
            .and_then(|(_, handle)| self.raw_record(handle).field_ends())
            .and_then(|ends| ends.first);
        first.map_or(now, |first| now.min(first.0.saturating_sub(1)))
    }

    #[inline]
    fn locate_hash(
        &self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<(Place, Handle)>, WrongKind> {
        let found = self.locate_live(db, key, now);
        match found {
            Some((_, handle)) if !self.record(handle).is(Kind::Hash) => Err(WrongKind),
            _ => Ok(found),
        }
    }
}

impl HashEditor<'_, '_> {
    /// The value of a field.
    #[inline]
    pub(crate) fn get(&self, field: &[u8]) -> Option<Text<'_>> {
        match self {
            HashEditor::Plain(editor) => editor.get(field),
            HashEditor::Timed(editor) => editor.get(field).map(|field| Text::Borrowed(field.value)),
        }
    }

    /// Sets a field and clears its TTL. Returns whether it is new.
    #[inline]
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        match self {
            HashEditor::Plain(editor) => editor.set(field, value),
            HashEditor::Timed(editor) => editor.set(field, value, None),
        }
    }

    /// Sets a field and keeps its expiry time, which is returned.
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

    /// Removes a field. Returns whether it existed.
    #[inline]
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        match self {
            HashEditor::Plain(editor) => editor.remove(field),
            HashEditor::Timed(editor) => editor.remove(field),
        }
    }

    /// Stores the changes, deleting the key if it is now empty. Keeps the key's TTL.
    #[inline]
    pub(crate) fn close(self) {
        match self {
            HashEditor::Plain(editor) => editor.close(),
            HashEditor::Timed(editor) => editor.close(),
        }
    }
}
