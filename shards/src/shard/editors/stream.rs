//! Finds, creates and edits a stream.

use crate::collection::stream::{Stream, stream_of};
use crate::collection::{Large, LargeId, WrongKind};
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::shard::Shard;
use crate::storage::heap::Handle;
use crate::storage::record::{Kind, Tag};

/// A stream that has been looked up for editing. Valid until its key changes in another way.
#[derive(Clone, Copy)]
pub(crate) struct FoundStream {
    handle: Handle,
    id: LargeId,
}

impl Shard {
    /// Finds a stream. `None` if the key does not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    #[inline]
    pub(crate) fn find_stream(
        &self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<FoundStream>, WrongKind> {
        self.locate_live(db, key, now)
            .map(|(_, handle)| self.stream_at(handle))
            .transpose()
    }

    fn stream_at(&self, handle: Handle) -> Result<FoundStream, WrongKind> {
        let record = self.record(handle);
        if record.tag() == Tag::large(Kind::Stream) {
            Ok(FoundStream {
                handle,
                id: LargeId::of(record),
            })
        } else {
            Err(WrongKind)
        }
    }

    /// The stream behind a lookup result.
    #[inline]
    pub(crate) fn stream(&self, found: FoundStream) -> &Stream {
        stream_of(self.larges.get(found.id))
    }

    /// Reads a stream for a client: counts a hit or a miss and marks it as used.
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn read_stream(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<&Stream>, WrongKind> {
        Ok(self
            .look_up_stream(db, key, now)?
            .map(|found| self.stream(found)))
    }

    /// Like [`Shard::read_stream`], for commands that also update consumer groups.
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn look_up_stream(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Result<Option<FoundStream>, WrongKind> {
        self.read_handle(db, key, now)
            .map(|handle| self.stream_at(handle))
            .transpose()
    }

    /// Creates an empty stream. The key must not exist.
    pub(crate) fn start_stream(&mut self, db: Db, key: &Key<'_>, now: u64) -> FoundStream {
        let stream = Box::new(Stream::default());
        self.heap.note_directory(0, stream.bytes());
        self.close_as_large(db, key, Kind::Stream, Large::Stream(stream), now);
        match self.find_stream(db, key, now) {
            Ok(Some(found)) => found,
            _ => unreachable!("the stream was just created"),
        }
    }

    /// Modifies a stream. If the change must be logged, the caller reports it with
    /// [`Shard::note_stream_change`].
    #[inline]
    pub(crate) fn edit_stream<T>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: FoundStream,
        edit: impl FnOnce(&mut Stream) -> T,
    ) -> T {
        self.before_change(db, key);
        let (Large::Stream(stream), heap) = self.large_mut(found.id) else {
            unreachable!("the record is tagged as a stream")
        };
        stream.account(heap, edit)
    }

    /// Reports a change to a stream.
    #[inline]
    pub(crate) fn note_stream_change(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: FoundStream,
        now: u64,
    ) {
        self.note_change_at(db, key, found.handle, Fate::Written, now);
    }

    /// Reports a change that left the stream's entries untouched.
    pub(crate) fn note_stream_metadata_change(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: FoundStream,
        now: u64,
    ) {
        self.note_change_at(db, key, found.handle, Fate::Kept, now);
    }
}
