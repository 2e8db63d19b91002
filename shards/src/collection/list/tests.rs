//! Tests both list encodings against a deque model, and their memory use.

use super::node::NODE_BYTES;
use super::packed::PackedList;
use super::*;
use crate::collection::compact;
use crate::collection::pack::Pack;
use crate::storage::record::Kind;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Push(bool, Vec<u8>, usize),
    Pop(bool, usize),
    Set(usize, Vec<u8>),
    Insert(usize, Vec<u8>, usize),
    Remove(Vec<u8>, usize, bool),
    Trim(usize, usize),
}

/// Lengths around each boundary: frame width, the own-node threshold and the node size.
fn element() -> impl Strategy<Value = Vec<u8>> {
    let length = prop_oneof![
        10 => 0..4usize,
        2 => 17..22usize,
        3 => 125..131usize,
        3 => 505..520usize,
        2 => 1000..4200usize,
        1 => 16_125..16_131usize
    ];
    // Short runs of a digit are integers.
    (length, prop::sample::select(vec![1u8, b'2'])).prop_map(|(length, byte)| vec![byte; length])
}

fn stored(text: &impl AsRef<[u8]>) -> Element<'_> {
    Element::of(text.as_ref())
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (any::<bool>(), element(), 1..60usize)
            .prop_map(|(head, element, times)| Step::Push(head, element, times)),
        3 => (any::<bool>(), 1..200usize).prop_map(|(head, times)| Step::Pop(head, times)),
        4 => (any::<usize>(), element()).prop_map(|(index, element)| Step::Set(index, element)),
        4 => (any::<usize>(), element(), 1..30usize)
            .prop_map(|(index, element, times)| Step::Insert(index, element, times)),
        2 => (element(), 1..40usize, any::<bool>())
            .prop_map(|(element, limit, head)| Step::Remove(element, limit, head)),
        1 => (0..80usize, 0..80usize).prop_map(|(head, tail)| Step::Trim(head, tail)),
    ]
}

fn end(head: bool) -> End {
    if head { End::Head } else { End::Tail }
}

fn apply(list: &mut List, heap: &mut Heap, model: &mut VecDeque<Vec<u8>>, step: Step) {
    match step {
        Step::Push(head, element, times) => {
            for _ in 0..times {
                list.push(heap, end(head), &element);
                if head {
                    model.push_front(element.clone())
                } else {
                    model.push_back(element.clone())
                }
            }
        }
        Step::Pop(head, times) => {
            for _ in 0..times {
                let mut popped = None;
                let was_there =
                    list.pop(heap, end(head), |element| popped = Some(element.to_vec()));
                assert_eq!(was_there, popped.is_some());
                assert_eq!(
                    popped,
                    if head {
                        model.pop_front()
                    } else {
                        model.pop_back()
                    }
                );
            }
        }
        Step::Set(index, element) if !model.is_empty() => {
            let index = index % model.len();
            list.set(heap, index, &element);
            model[index] = element;
        }
        Step::Set(..) => {}
        Step::Insert(index, element, times) => {
            let index = index % (model.len() + 1);
            for _ in 0..times {
                list.insert(heap, index, &element);
                model.insert(index, element.clone());
            }
        }
        Step::Remove(element, limit, head) => {
            let mut to_remove: Vec<usize> = (0..model.len())
                .filter(|index| model[*index] == element)
                .collect();
            if !head {
                to_remove.reverse();
            }
            to_remove.truncate(limit);
            assert_eq!(
                list.remove_equal(heap, &element, limit, end(head)),
                to_remove.len()
            );
            to_remove.sort_unstable();
            for index in to_remove.into_iter().rev() {
                model.remove(index);
            }
        }
        Step::Trim(head, tail) => {
            let start = head.min(model.len());
            let stop = model.len().saturating_sub(tail);
            let keep = start..stop.max(start);
            if let Some(mut cut) = list.trim(heap, keep.clone()) {
                cut.check(heap);
                while cut.free_some(heap, 100) > 0 {}
            }
            model.truncate(keep.end);
            model.drain(..keep.start);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn large_list_matches_deque(
        steps in prop::collection::vec(step(), 1..50),
        probes in prop::collection::vec(any::<usize>(), 8)
    ) {
        let mut heap = Heap::new();
        let mut list = List::default();
        let mut model = VecDeque::new();
        for step in steps {
            apply(&mut list, &mut heap, &mut model, step);
            list.check(&heap);
            prop_assert_eq!(list.len(), model.len());
            prop_assert_eq!(list.bytes(), heap.bytes_directories());
            for probe in &probes {
                let index = probe % (model.len() + 2);
                prop_assert!(
                    list.iter_from(index, End::Tail)
                        .take(20)
                        .eq(model.iter().skip(index).take(20).map(stored)),
                    "forwards from {}",
                    index
                );
                let backwards = model
                    .iter()
                    .take(index + 1)
                    .rev()
                    .take(if index < model.len() { 20 } else { 0 });
                prop_assert!(
                    list.iter_from(index, End::Head).take(20).eq(backwards.map(stored)),
                    "backwards from {}",
                    index
                );
            }
        }
        prop_assert!(list.iter_from(0, End::Tail).eq(model.iter().map(stored)));
        while list.free_some(&mut heap, 7) > 0 {}
        prop_assert_eq!((list.len(), heap.bytes_directories()), (0, 0));
    }
}

/// The memory of a list that `make` fills with `count` elements of `bytes` each.
fn bytes_of(count: usize, bytes: usize, make: impl Fn(&mut List, &mut Heap, &[u8])) -> usize {
    let mut heap = Heap::new();
    let mut list = List::default();
    for _ in 0..count {
        make(&mut list, &mut heap, &vec![b'x'; bytes]);
    }
    list.check(&heap);
    assert_eq!(list.len(), count);
    list.bytes()
}

#[test]
fn elements_of_any_length_waste_little() {
    for bytes in [
        1, 10, 100, 300, 500, 600, 1500, 2100, 3000, 4000, 5000, 100_000,
    ] {
        let count = 4 << 20 >> usize::ilog2(bytes);
        let payload = count * (bytes + 2);
        for head in [true, false] {
            let taken = bytes_of(count, bytes, |list, heap, element| {
                list.push(heap, end(head), element)
            });
            assert!(
                taken * 4 < payload * 5,
                "{count} elements of {bytes} bytes take {taken}"
            );
        }
    }
}

#[test]
fn integers_take_less_than_their_digits() {
    const COUNT: usize = 100_000;
    let taken = bytes_of(COUNT, 0, |list, heap, _| {
        let id = 100_000_000 + 7_919 * list.len();
        list.push(heap, End::Tail, id.to_string().as_bytes());
    });
    assert!(taken < 7 * COUNT, "{taken}");
}

#[test]
fn middle_edits_leave_no_small_nodes() {
    let inserted = bytes_of(20_000, 10, |list, heap, element| {
        let index = list.len().min(2);
        let long = [b'y'; NODE_BYTES];
        match list.len() {
            0 | 1 => list.push(heap, End::Tail, &long),
            _ => list.insert(heap, index - 1, element),
        }
    });
    assert!(inserted < 20_000 * 12 * 2 + 3 * NODE_BYTES, "{inserted}");
    let mut heap = Heap::new();
    let mut list = List::default();
    for number in 0..100_000u32 {
        list.push(&mut heap, End::Tail, &[b'a' + u8::from(number % 50 > 0)]);
    }
    assert_eq!(
        list.remove_equal(&mut heap, b"b", usize::MAX, End::Head),
        98_000
    );
    list.check(&heap);
    assert!(list.nodes.len() < 10, "{} nodes", list.nodes.len());
    assert!(list.bytes() < 2000 * 3 * 4, "{} bytes", list.bytes());
}

/// As a queue or a stack, a list only moves its nodes' start and end offsets.
#[test]
fn push_and_pop_do_not_leak_memory() {
    for (push, pop) in [
        (End::Head, End::Tail),
        (End::Tail, End::Head),
        (End::Tail, End::Tail),
        (End::Head, End::Head),
    ] {
        let mut heap = Heap::new();
        let mut list = List::default();
        for number in 0..50_000u32 {
            list.push(&mut heap, push, &number.to_le_bytes());
        }
        let full = list.bytes();
        for number in 0..50_000u32 {
            list.push(&mut heap, push, &number.to_le_bytes());
            assert!(list.pop(&mut heap, pop, |_| {}));
        }
        assert!(
            list.bytes() <= full + 2 * NODE_BYTES,
            "{} after {full}",
            list.bytes()
        );
        while list.pop(&mut heap, pop, |_| {}) {}
        list.check(&heap);
        assert!(
            list.bytes() <= NODE_BYTES,
            "an empty list uses {} bytes",
            list.bytes()
        );
    }
}

/// Edits around the length at which the count prefix needs a second byte.
#[derive(Clone, Debug)]
enum PackedStep {
    Push(bool, usize),
    Pop(bool, usize),
    Replace(usize, bool, usize),
    Remove(usize, bool),
    Trim(usize, usize),
}

fn packed_step() -> impl Strategy<Value = PackedStep> {
    prop_oneof![
        3 => (any::<bool>(), 1..5usize).prop_map(|(head, count)| PackedStep::Push(head, count)),
        2 => (any::<bool>(), 0..5usize).prop_map(|(head, count)| PackedStep::Pop(head, count)),
        4 => (0..128usize, any::<bool>(), 0..3usize)
            .prop_map(|(index, is_new, length)| PackedStep::Replace(index, is_new, length)),
        1 => (1..3usize, any::<bool>()).prop_map(|(limit, head)| PackedStep::Remove(limit, head)),
        1 => (0..2usize, 0..2usize).prop_map(|(head, tail)| PackedStep::Trim(head, tail)),
    ]
}

proptest! {
    #[test]
    fn packed_list_matches_deque(
        first in 120..130usize,
        steps in prop::collection::vec(packed_step(), 1..30)
    ) {
        let mut packed = PackedList::of(None);
        let mut model = VecDeque::new();
        let mut number = 0u8;
        let mut next = |length: usize| {
            number = number.wrapping_add(1);
            vec![number; length]
        };
        let push = |packed: &mut PackedList,
                    model: &mut VecDeque<Vec<u8>>,
                    head: bool,
                    elements: Vec<Vec<u8>>| {
            let bytes = elements.iter().map(stored).map(compact::bytes_of).sum();
            packed.push(end(head), elements.iter().map(stored), elements.len(), bytes);
            elements.into_iter().for_each(|element| {
                if head {
                    model.push_front(element)
                } else {
                    model.push_back(element)
                }
            });
        };
        push(
            &mut packed,
            &mut model,
            false,
            (0..first).map(|_| next(1)).collect(),
        );
        for step in steps {
            match step {
                PackedStep::Push(head, count) => push(
                    &mut packed,
                    &mut model,
                    head,
                    (0..count).map(&mut next).collect(),
                ),
                PackedStep::Pop(head, count) => {
                    let mut popped = Vec::new();
                    packed.pop(end(head), count, &mut |element| {
                        popped.push(Some(element.to_vec()))
                    });
                    let wanted: Vec<_> = (0..count)
                        .map(|_| {
                            if head {
                                model.pop_front()
                            } else {
                                model.pop_back()
                            }
                        })
                        .collect();
                    prop_assert_eq!(popped, wanted);
                }
                PackedStep::Replace(index, is_new, length) => {
                    let index = index.min(model.len() - 1);
                    let element = next(length * 100);
                    packed.replace(index, usize::from(!is_new), stored(&element));
                    if is_new {
                        model.insert(index, element)
                    } else {
                        model[index] = element
                    }
                }
                PackedStep::Remove(limit, head) => {
                    let equal = (0..model.len()).filter(|index| model[*index].is_empty());
                    let mut equal: Vec<usize> = if head {
                        equal.take(limit).collect()
                    } else {
                        equal
                            .collect::<Vec<_>>()
                            .into_iter()
                            .rev()
                            .take(limit)
                            .collect()
                    };
                    let removed = packed.remove_equal(&Needle::of(b""), limit, end(head));
                    prop_assert_eq!(removed, equal.len());
                    equal.sort_unstable();
                    equal
                        .into_iter()
                        .rev()
                        .for_each(|index| drop(model.remove(index)));
                }
                PackedStep::Trim(head, tail) => {
                    let keep = head..model.len() - tail;
                    packed.trim(keep.clone());
                    model.truncate(keep.end);
                    model.drain(..keep.start);
                }
            }
            prop_assert!(Pack::check(Kind::List, &packed.pack().to_text(Layout::Plain)));
            prop_assert_eq!(packed.len(), model.len());
            prop_assert!(packed.pack().iter().eq(model.iter().map(stored)));
        }
    }
}
