//! Feeds mutated input to the parsers of text, of paths and of the packed form.

use super::*;
use crate::rng::Rng;

const SAMPLE: &str = r#" {"a": [1, -0.5e+3, true, null, {"a": "x\n\u00e9\ud83d\ude00é", "b": [[], {}]}], "b": false, "b": {"c-d": 20}}"#;

/// Up to three insertions, deletions or replacements of bytes.
fn mutate(rng: &mut Rng, sample: &[u8], alphabet: &[u8]) -> Vec<u8> {
    let mut bytes = sample.to_vec();
    for _ in 0..=rng.below(3) {
        let at = rng.below(bytes.len());
        let byte = if rng.below(8) == 0 {
            rng.next() as u8
        } else {
            alphabet[rng.below(alphabet.len())]
        };
        match rng.below(3) {
            0 => bytes.insert(at, byte),
            1 => _ = bytes.remove(at),
            _ => bytes[at] = byte,
        }
    }
    bytes
}

#[test]
fn text_parser_agrees_with_serde_json() {
    let mut rng = Rng::new(1);
    let mut accepted = 0;
    for _ in 0..20_000 {
        let text = mutate(&mut rng, SAMPLE.as_bytes(), b"{}[]\",:\\ \n0189-+.eEuabd");
        match (
            Document::parse(&text),
            serde_json::from_slice::<serde_json::Value>(&text),
        ) {
            (Ok(document), Ok(expected)) => {
                assert!(
                    encoding::is_valid(&document.packed)
                        && document.depth >= document.root().nesting()
                );
                assert_eq!(
                    serde_json::from_str::<serde_json::Value>(&document.root().to_json()).unwrap(),
                    expected
                );
                accepted += 1;
            }
            (Err(error), Err(_)) => assert!(error.to_string().contains(" column ")),
            (ours, theirs) => panic!("{}: {ours:?} against {theirs:?}", text.escape_ascii()),
        }
    }
    assert!(accepted > 1000, "{accepted}");
}

#[test]
fn valid_packed_forms_are_canonical() {
    let mut rng = Rng::new(2);
    let mut accepted = 0;
    let sample = Document::parse(SAMPLE.as_bytes()).unwrap().packed;
    for _ in 0..50_000 {
        let packed = mutate(&mut rng, &sample, &sample);
        if encoding::is_valid(&packed) {
            assert_eq!(
                Document::parse(Value::root(&packed, None).to_json().as_bytes())
                    .unwrap()
                    .packed,
                packed
            );
            accepted += 1;
        }
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
fn paths_compile_or_name_a_position_and_agree_with_the_fast_path() {
    let samples = [
        "$.a[4].b[-1]",
        ".b.c-d",
        "a[0].a",
        "$..['a',\"b\"][1:4:2].*",
        r"$.a[?(@.a =~ '^x\s' && !(@.b[0] == [] || $.b.c-d >= 2e1))]",
    ];
    let mut rng = Rng::new(3);
    let document = Document::parse(SAMPLE.as_bytes()).unwrap();
    let mut counts = [0; 2];
    for round in 0..30_000 {
        let text = mutate(
            &mut rng,
            samples[round % samples.len()].as_bytes(),
            b"$@.[]()*?,:'\"\\ !=<&|-01ab",
        );
        let simple = find_simple(&text, document.root());
        match Path::parse(&text) {
            Ok(path) => {
                let places: Vec<_> = path
                    .select(document.root(), &mut Budget::default())
                    .unwrap()
                    .iter()
                    .map(|value| value.place)
                    .collect();
                assert!(
                    simple.is_none_or(|(value, is_legacy)| places == [value.place]
                        && is_legacy == path.is_legacy())
                );
                counts[usize::from(simple.is_some())] += 1;
            }
            Err(error) => assert!(
                simple.is_none() && error.to_string().contains(" at position "),
                "{}",
                text.escape_ascii()
            ),
        }
    }
    assert!(counts.iter().all(|count| *count > 100), "{counts:?}");
}
