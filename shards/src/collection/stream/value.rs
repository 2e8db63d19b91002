//! Streams as a value type.

use super::{ConsumerTimes, NodeLimits, Part, Stream, stream_of};
use crate::collection::snapshot_cursor::{Budget, WHOLE_BYTES_MAX, WHOLE_LEN_MAX};
use crate::collection::{LargeId, Larges, PackLimits, rewrite};
use crate::rdb::{self, Dialect, Encoder, Family, Form};
use crate::storage::heap::{Heap, Relocation};
use crate::storage::record::{Kind, Tag};
use crate::value::{Emit, Large, LargeValue, RecordDigest, Stored, UnpackContext, ValueType};

pub(crate) struct StreamType;

impl ValueType for StreamType {
    type Large = Box<Stream>;

    const KIND: Kind = Kind::Stream;
    const TAG: Tag = Tag::of(Kind::Stream);
    const RDB_TYPE: u8 = rdb::stream::TYPE_WRITTEN;

    fn is_valid(packed: &[u8]) -> bool {
        Stream::unpack(packed, NodeLimits::default()).is_some()
    }

    fn fits(_: &[u8], _: &PackLimits) -> bool {
        false
    }

    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> Box<Stream> {
        let stream =
            Stream::unpack(packed, cx.limits.stream).expect("the caller validated the bytes");
        cx.heap.note_directory(0, stream.bytes());
        Box::new(stream)
    }

    fn pack(stream: &Box<Stream>, _: &Heap) -> Vec<u8> {
        stream.pack(ConsumerTimes::Included)
    }

    fn encoding(_: Stored<'_>) -> &'static str {
        "stream"
    }

    fn digest(value: Stored<'_>, name: &[u8]) -> RecordDigest {
        RecordDigest::of(name, &stream_in(value).pack(ConsumerTimes::Omitted))
    }

    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        if !rdb::stream::has_ambiguous_entry(stream_in(value)) {
            return rewrite::as_restore(value, emit);
        }
        let at = value.expires_at();
        rdb::stream::rebuild_with_commands(
            stream_in(value),
            value.record.key(),
            at.as_ref().map_or(b"0", |at| at.as_bytes()),
            emit,
        );
    }

    fn begin_snapshot(stream: &mut Box<Stream>) -> Option<usize> {
        stream.begin_snapshot();
        Some(stream.entries.len())
    }

    fn append_part(
        stream: &mut Box<Stream>,
        packed: &[u8],
        heap: &mut Heap,
        limits: &PackLimits,
    ) -> bool {
        stream
            .account(heap, |stream| stream.append_part(packed, limits.stream))
            .is_some()
    }

    fn dump(value: Stored<'_>, out: &mut Vec<u8>) {
        rdb::stream::dump(stream_in(value), out);
    }

    fn rdb_format(dialect: Dialect) -> (u8, u16) {
        rdb::stream::format_of(dialect)
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        rdb::stream::encode(packed, out);
    }

    fn rdb_form(number: u8, family: Family) -> Option<Form> {
        matches!(
            (number, family),
            (15 | 19 | 21, _) | (26 | 27, Family::Redis)
        )
        .then_some(Form::Stream(number))
    }
}

fn stream_in(value: Stored<'_>) -> &Stream {
    stream_of(
        value
            .large()
            .expect("a stream is never packed in its record"),
    )
}

impl LargeValue for Box<Stream> {
    fn len(&self) -> usize {
        self.weight()
    }

    fn element_bytes(&self) -> usize {
        Stream::bytes(self)
    }

    fn check(&self, _: &Heap) {
        Stream::check(self);
    }

    fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize {
        self.account(heap, |stream| stream.free_some(budget))
    }

    fn defrag(&mut self, _: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        if cursor == 0 && pass.reallocates(size_of::<Stream>()) {
            let copy = Box::new(std::mem::take(&mut **self));
            *self = copy;
        }
        self.entries.defrag(pass, cursor)
    }

    fn set_undo_active(&mut self, is_active: bool) {
        Stream::set_undo_active(self, is_active);
    }

    fn is_undo_active(&self) -> bool {
        self.undo.is_active()
    }

    fn undo(&mut self, heap: &mut Heap) {
        self.account(heap, Stream::undo);
    }

    fn needs_parts(&self) -> bool {
        self.is_longer_than(WHOLE_LEN_MAX, WHOLE_BYTES_MAX)
    }

    fn snapshot_saved_bytes(&self) -> Option<usize> {
        Stream::snapshot_saved_bytes(self)
    }

    fn end_snapshot(&mut self) -> Option<Large> {
        Stream::end_snapshot(self).map(Large::Stream)
    }
}

impl Larges {
    /// Emits the next part of a stream, which is not a pack of elements. `None` does not imply that
    /// the snapshot is complete.
    pub(crate) fn emit_stream_part(
        &mut self,
        heap: &mut Heap,
        id: LargeId,
        budget: Budget,
    ) -> Option<Part> {
        let Large::Stream(stream) = self.get_mut(id) else {
            unreachable!("the record is tagged as a stream")
        };
        let part = Stream::emit_next(stream, budget);
        let garbage = stream.take_garbage();
        self.adopt_and_free_later(heap, garbage.map(Large::Stream));
        part
    }
}
