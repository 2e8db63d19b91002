//! Tests the encoding of integers in packs, and the search for a member.

use super::*;
use crate::collection::pack::Packer;
use crate::simd::testing::with_each_instruction_set;
use proptest::prelude::*;

const LIST: Tag = Tag::of(Kind::List);

fn list_of(elements: &[Vec<u8>]) -> Vec<u8> {
    Packer::build(|packer| elements.iter().for_each(|element| packer.push(element)))
}

#[test]
fn integers_of_every_width_round_trip_and_shrink() {
    let powers = (0..63).map(|bits| 1i64 << bits);
    let edges = powers.flat_map(|power| [power - 1, power, -power, -power - 1]);
    for value in edges.chain([i64::MIN, i64::MAX, 100, -10, 999_999_999]) {
        let digits = value.to_string().into_bytes();
        let text = list_of(std::slice::from_ref(&digits));
        let Some(compact) = compacted(LIST, &text) else {
            assert!(digits.len() < 3, "{value}");
            continue;
        };
        assert!(compact.len() < text.len(), "{value}");
        assert!(text.len() < EXPANSION_MAX * compact.len(), "{value}");
        assert!(
            Compact::trusted(&compact)
                .iter()
                .eq([Element::Integer(value)])
        );
        assert_eq!(expanded(LIST, &compact), Some(text));
        assert!(!Pack::check(Kind::List, &compact), "no file may have it");
    }
    assert_eq!(bytes_of(Element::Integer(999_999_999)), 5);
}

#[test]
fn text_that_only_resembles_an_integer_stays_text() {
    let texts = ["007", "+123", "-00", "1e10", "123 ", "9223372036854775808"];
    let pack = list_of(&texts.map(|text| text.as_bytes().to_vec()));
    assert_eq!(compacted(LIST, &pack), None);
    assert_eq!(expanded(LIST, &pack), None);
}

/// Few distinct bytes, so that elements often contain each other's encodings.
fn element() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop::sample::select(vec![0, 1, 3, b'1', b'2', 0xC4, 0xC8]);
    prop_oneof![
        4 => prop::collection::vec(byte.clone(), 0..6),
        1 => prop::collection::vec(byte, 126..131),
        4 => (95..125i64).prop_map(|value| value.to_string().into_bytes()),
        1 => any::<i64>().prop_map(|value| value.to_string().into_bytes()),
    ]
}

proptest! {
    #[test]
    fn search_finds_the_first_occurrence_in_either_form(
        members in prop::collection::vec((element(), any::<bool>(), element()), 0..120),
        other in element(),
        layout in prop::sample::select(vec![Layout::Plain, Layout::Pairs, Layout::Scored]),
    ) {
        let mut bytes = Vec::new();
        for (member, stays_text, value) in &members {
            let element = if *stays_text { Element::Text(member) } else { Element::of(member) };
            put(element, &mut bytes);
            match layout {
                Layout::Plain => {}
                Layout::Pairs => put(Element::of(value), &mut bytes),
                Layout::Scored => bytes.extend_from_slice(&(value.len() as f64).to_le_bytes()),
            }
        }
        let pack = Compact::of(members.len(), &bytes);
        with_each_instruction_set(|| {
            for sought in members.iter().map(|(member, ..)| member).chain([&other]) {
                let expected = members.iter().position(|(member, ..)| member == sought);
                let found = pack.find(layout, &Needle::of(sought));
                assert_eq!(found.as_ref().map(|found| found.index), expected);
                let Some(found) = found else { continue };
                assert_eq!(pack.after(layout, found.index).elements(), &bytes[found.start..]);
                let value = &members[found.index].2;
                match layout {
                    Layout::Plain => assert!(found.value.is_empty()),
                    Layout::Pairs => assert_eq!(&*pack.value_at(&found).text(), value),
                    Layout::Scored => assert_eq!(pack.score_at(&found), value.len() as f64),
                }
            }
        });
    }

    #[test]
    fn conversion_is_lossless(elements in prop::collection::vec(element(), 1..40)) {
        let scored = Packer::build(|packer| {
            elements.iter().for_each(|member| packer.push_scored(member, 0.0))
        });
        for (tag, text) in [(LIST, list_of(&elements)), (Tag::of(Kind::SortedSet), scored)] {
            prop_assert_eq!(expanded(tag, &text), None);
            if let Some(compact) = compacted(tag, &text) {
                prop_assert_eq!(compacted(tag, &compact), None);
                prop_assert_eq!(expanded(tag, &compact), Some(text));
            }
        }
    }
}
