//! Lists as a value type.

use super::{End, List, Node};
use crate::collection::compact::Compact;
use crate::collection::pack::{Pack, Packer};
use crate::collection::snapshot_cursor::Budget;
use crate::collection::{PackLimits, View, rewrite};
use crate::rdb::{self, Encoder, Family, Form, ziplist};
use crate::storage::heap::{Heap, Relocation};
use crate::storage::record::{Kind, Tag};
use crate::value::{Emit, Large, LargeValue, RecordDigest, Stored, Type, UnpackContext, ValueType};
use std::collections::VecDeque;

pub(crate) struct ListType;

impl ValueType for ListType {
    type Large = List;

    const KIND: Kind = Kind::List;
    const TAG: Tag = Tag::of(Kind::List);
    const RDB_TYPE: u8 = 1;

    fn is_valid(packed: &[u8]) -> bool {
        Pack::check_each(packed, |_, _| Some(()))
    }

    fn fits(packed: &[u8], limits: &PackLimits) -> bool {
        limits.fits_list(Pack::trusted(packed).len(), packed.len())
    }

    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> List {
        List::of(Compact::trusted(packed).iter(), cx.heap)
    }

    fn pack(list: &List, _: &Heap) -> Vec<u8> {
        Packer::build(|packer| {
            list.iter_from(0, End::Tail)
                .for_each(|element| element.read(|text| packer.push(text)))
        })
    }

    fn encoding(value: Stored<'_>) -> &'static str {
        value.large().map_or("listpack", |_| "quicklist")
    }

    fn digest(value: Stored<'_>, name: &[u8]) -> RecordDigest {
        let view = value.view();
        let mut digest = RecordDigest::new(name, view.len());
        view.visit(&mut |element| {
            digest.value(&RecordDigest::of_element(&[element], None).to_le_bytes())
        });
        // Every collection's digest ends with that of its unordered elements, and a list has none.
        digest.value(&0u64.to_le_bytes());
        digest
    }

    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        rewrite::in_batches(value, b"RPUSH", emit, |batch| {
            value.view().visit(&mut |element| batch.add(&[element]))
        });
    }

    fn begin_snapshot(list: &mut List) -> Option<usize> {
        list.begin_snapshot();
        Some(list.len)
    }

    fn append_part(list: &mut List, packed: &[u8], heap: &mut Heap, _: &PackLimits) -> bool {
        Pack::trusted(packed)
            .iter()
            .for_each(|element| list.push(heap, End::Tail, element));
        true
    }

    fn dump(value: Stored<'_>, out: &mut Vec<u8>) {
        match value.view() {
            View::Packed(pack) => rdb::encode_elements(Type::List, pack.len(), pack.iter(), out),
            View::Large(Large::List(list), _) => {
                out.reserve(list.bytes());
                rdb::encode_elements(Type::List, list.len, list.iter_from(0, End::Tail), out)
            }
            _ => unreachable!("the record is tagged as a list"),
        }
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        out.collection::<Self>(packed);
    }

    fn rdb_form(number: u8, _: Family) -> Option<Form> {
        Some(match number {
            Self::RDB_TYPE => Form::Plain,
            10 => Form::Blob(ziplist::visit),
            14 => Form::Nodes,
            18 => Form::MarkedNodes,
            _ => return None,
        })
    }
}

impl LargeValue for List {
    #[inline]
    fn len(&self) -> usize {
        self.len
    }

    fn element_bytes(&self) -> usize {
        self.bytes()
    }

    fn check(&self, _: &Heap) {
        self.nodes.iter().for_each(Node::check);
        assert!(
            self.nodes.iter().all(|node| node.len() > 0),
            "an empty node"
        );
        assert_eq!(self.nodes.iter().map(Node::len).sum::<usize>(), self.len);
        assert_eq!(
            self.nodes.iter().map(Node::buffer_bytes).sum::<usize>(),
            self.buffer_bytes
        );
    }

    fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize {
        let mut freed = 0;
        self.account(heap, |list| {
            while freed < budget.max(1)
                && let Some(node) = list.nodes.pop_back()
            {
                freed += node.len();
                list.buffer_bytes -= node.buffer_bytes();
            }
            list.len -= freed;
            if list.nodes.is_empty() {
                list.nodes = VecDeque::new();
            }
        });
        freed
    }

    fn defrag(&mut self, _: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        pass.reallocate_node(&mut self.nodes, cursor, Node::reallocate)
    }

    fn set_undo_active(&mut self, is_active: bool) {
        self.undo.set_active(is_active);
    }

    fn is_undo_active(&self) -> bool {
        self.undo.is_active()
    }

    fn undo(&mut self, heap: &mut Heap) {
        List::undo(self, heap);
    }

    fn emit_next(&mut self, _: &mut Heap, budget: Budget, out: &mut Packer) -> bool {
        List::emit_next(self, budget, out)
    }

    fn snapshot_saved_bytes(&self) -> Option<usize> {
        List::snapshot_saved_bytes(self)
    }

    fn end_snapshot(&mut self) -> Option<Large> {
        self.snapshot = None;
        None
    }
}
