//! A minimal extension type for tests: an append-only series of one-byte samples. Outside this
//! folder, only the list of types names it.

mod tests;

use super::{LargeValue, Stored, UnpackContext, ValueType};
use crate::collection::PackLimits;
use crate::collection::undo::UndoLog;
use crate::storage::heap::Heap;
use crate::storage::record::Kind;

const PACKED_LEN_MAX: usize = 8;

pub(crate) struct SamplesType;

impl ValueType for SamplesType {
    type Large = Samples;

    const KIND: Kind = Kind::Samples;
    const EXTENSION_CODE: Option<u64> = Some(300);
    const RDB_MODULE: Option<u64> = Some(0xB1A9_A995_EB3E_B400);

    fn is_valid(packed: &[u8]) -> bool {
        !packed.is_empty()
    }

    fn fits(packed: &[u8], _: &PackLimits) -> bool {
        packed.len() <= PACKED_LEN_MAX
    }

    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> Samples {
        cx.heap.note_directory(0, packed.len());
        Samples {
            values: packed.to_vec(),
            undo: UndoLog::default(),
        }
    }

    fn pack(samples: &Samples, _: &Heap) -> Vec<u8> {
        samples.values.clone()
    }

    fn encoding(value: Stored<'_>) -> &'static str {
        value.large().map_or("packed", |_| "vector")
    }
}

pub(crate) struct Samples {
    values: Vec<u8>,
    /// The length before each append.
    undo: UndoLog<usize>,
}

impl Samples {
    fn truncate(&mut self, heap: &mut Heap, len: usize) {
        heap.note_directory(self.values.len(), len);
        self.values.truncate(len);
    }
}

impl LargeValue for Samples {
    fn len(&self) -> usize {
        self.values.len()
    }

    fn element_bytes(&self) -> usize {
        self.values.len()
    }

    fn check(&self, _: &Heap) {
        assert!(self.values.len() > PACKED_LEN_MAX);
    }

    fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize {
        let freed = self.values.len().min(budget);
        self.truncate(heap, self.values.len() - freed);
        freed
    }

    fn set_undo_active(&mut self, is_active: bool) {
        self.undo.set_active(is_active);
    }

    fn is_undo_active(&self) -> bool {
        self.undo.is_active()
    }

    fn undo(&mut self, heap: &mut Heap) {
        self.undo.take().for_each(|len| self.truncate(heap, len));
    }
}
