//! Reads, edits and stores a set.

use super::Editor;
use crate::collection::WrongKind;
use crate::collection::elements::Elements;
use crate::collection::pack::Packer;
use crate::key::{Db, Key};
use crate::shard::{Expiry, Shard};
use crate::storage::record::Kind;

impl Shard {
    /// Reads a set for a client. `None` if the key does not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    #[inline]
    pub(crate) fn view_set(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<Elements<'_>>, WrongKind> {
        Ok(self
            .view(db, key, Kind::Set, now)?
            .map(|view| Elements::of(view, Kind::Set)))
    }

    /// Like [`Shard::view_set`], without side effects, so that several sets can be borrowed at
    /// once.
    #[inline]
    pub(crate) fn peek_set(
        &self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<Elements<'_>>, WrongKind> {
        Ok(self
            .peek_view(db, key, Kind::Set, now)?
            .map(|view| Elements::of(view, Kind::Set)))
    }

    /// Opens a set for editing. The key need not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    #[inline]
    pub(crate) fn edit_set<'k>(
        &mut self,
        db: Db,
        key: Key<'k>,
        now: u64,
    ) -> Result<Editor<'_, 'k>, WrongKind> {
        Editor::open(self, db, key, Kind::Set, now)
    }

    /// Replaces the key's value with a set of these distinct members, or deletes the key if there
    /// are none.
    pub(crate) fn put_set(&mut self, db: Db, key: &Key<'_>, members: Packer, now: u64) {
        if members.len() == 0 {
            self.delete(db, key, now);
        } else {
            self.put_packed(db, key, Kind::Set, &members.finish(), Expiry::Never, now);
        }
    }
}
