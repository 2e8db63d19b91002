//! Stemming and the default stop words.

use crate::args::refuse;
use rphonetic::{DoubleMetaphone, Encoder};
use rust_stemmers::{Algorithm, Stemmer};
use store::{Args, Result};

/// Shorter words are not stemmed, as in Redis.
const STEMMED_CHARS_MIN: usize = 4;
/// Shorter words have no phonetic code, as in Redis.
const SOUNDED_BYTES_MIN: usize = 3;
/// Longer terms are not words of any language.
const STEMMED_BYTES_MAX: usize = 64;

/// The list that Redis uses for every language.
pub(crate) const DEFAULT_STOP_WORDS: &str = "a an and are as at be but by for if in into is it no \
    not of on or such that the their then there these they this to was will with";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Language {
    pub(crate) name: &'static str,
    algorithm: Option<Algorithm>,
}

const ALGORITHMS: &[(&str, Option<Algorithm>)] = &[
    ("arabic", Some(Algorithm::Arabic)),
    ("chinese", None),
    ("danish", Some(Algorithm::Danish)),
    ("dutch", Some(Algorithm::Dutch)),
    ("english", Some(Algorithm::English)),
    ("finnish", Some(Algorithm::Finnish)),
    ("french", Some(Algorithm::French)),
    ("german", Some(Algorithm::German)),
    ("hungarian", Some(Algorithm::Hungarian)),
    ("italian", Some(Algorithm::Italian)),
    ("norwegian", Some(Algorithm::Norwegian)),
    ("portuguese", Some(Algorithm::Portuguese)),
    ("romanian", Some(Algorithm::Romanian)),
    ("russian", Some(Algorithm::Russian)),
    ("spanish", Some(Algorithm::Spanish)),
    ("swedish", Some(Algorithm::Swedish)),
    ("tamil", Some(Algorithm::Tamil)),
    ("turkish", Some(Algorithm::Turkish)),
];

impl Language {
    pub(crate) const ENGLISH: Language = Language {
        name: "english",
        algorithm: Some(Algorithm::English),
    };
    /// Stems nothing.
    pub(crate) const NONE: Language = Language {
        name: "none",
        algorithm: None,
    };

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Language> {
        match ALGORITHMS.iter().find(|(name, _)| args.keyword(name)) {
            Some(&(name, algorithm)) => Ok(Language { name, algorithm }),
            None => refuse(args, "language"),
        }
    }

    /// The stem of a case-folded term, unless that is the term itself.
    pub(crate) fn stem(self, term: &[u8]) -> Option<Vec<u8>> {
        let algorithm = self.algorithm.filter(|_| term.len() <= STEMMED_BYTES_MAX)?;
        let word = str::from_utf8(term)
            .ok()
            .filter(|word| word.chars().count() >= STEMMED_CHARS_MIN)?;
        let stem = Stemmer::create(algorithm).stem(word);
        (stem != word && !stem.is_empty()).then(|| stem.into_owned().into_bytes())
    }
}

/// The Double Metaphone code of a term, after a byte with which no term or stem starts. Only words
/// of ASCII letters have one.
pub(crate) fn sound(term: &[u8]) -> Option<Vec<u8>> {
    let is_word = (SOUNDED_BYTES_MIN..=STEMMED_BYTES_MAX).contains(&term.len())
        && term.iter().all(u8::is_ascii_alphabetic);
    let code = DoubleMetaphone::new(Some(STEMMED_BYTES_MAX))
        .encode(str::from_utf8(term).ok().filter(|_| is_word)?);
    (!code.is_empty()).then(|| [b"\x01", code.replace(' ', "").as_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Rng;

    #[test]
    fn every_word_has_a_sound_or_none() {
        assert_eq!(
            [b"jon", &b"john"[..], b"jo", "zoë".as_bytes()].map(sound),
            [Some(b"\x01JN".into()), Some(b"\x01JN".into()), None, None]
        );
        let mut rng = Rng(9);
        let pieces = Vec::from_iter(
            "a b c d e g h i j l m n p r s t u w x y z ch sch gh cc ll tio wicz ier mb".split(' '),
        );
        for _ in 0..50_000 {
            let word: String = (0..1 + rng.below(5))
                .map(|_| pieces[rng.below(pieces.len())])
                .collect();
            assert!(
                sound(word.as_bytes()).is_none_or(|code| !code.contains(&b' ')),
                "{word}"
            );
        }
    }

    #[test]
    fn stemmers_accept_any_word() {
        let alphabets = [
            "aeiouysndtlgrmk",
            "aeiäöüıışçéãăõsnlrd",
            "аеиоуыяюйвмнстлш",
            "اليوتنهمكبفةأ",
            "கஙசடணதநபமயரலவளறனாிுெைோ்",
        ];
        let mut rng = Rng(5);
        for &(name, algorithm) in ALGORITHMS {
            let mut stemmed = 0;
            for _ in 0..3000 {
                let letters: Vec<char> = alphabets[rng.below(alphabets.len())].chars().collect();
                let stray = ['a', 'é', '東', '𐐨'][rng.below(4)];
                let word: String = (0..4 + rng.below(6))
                    .map(|_| *letters.get(rng.below(letters.len() + 1)).unwrap_or(&stray))
                    .collect();
                stemmed +=
                    usize::from(Language { name, algorithm }.stem(word.as_bytes()).is_some());
            }
            assert_eq!(stemmed > 0, algorithm.is_some(), "{name}");
        }
    }
}
