//! The languages of text search, each with a Snowball stemmer and a list of stop words.
//!
//! Indexes store lexemes, so neither may change what it does with a word.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::OnceLock;

use rust_stemmers::{Algorithm, Stemmer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::error;
use crate::{Error, Result};

/// The English stop words of the Snowball project, without contractions.
const ENGLISH_STOP_WORDS: &str = "a about above after again against all am an and any are as at be \
    because been before being below between both but by can did do does doing don down during each \
    few for from further had has have having he her here hers herself him himself his how i if in \
    into is it its itself just me more most my myself no nor not now of off on once only or other \
    our ours ourselves out over own s same she should so some such t than that the their theirs \
    them themselves then there these they this those through to too under until up very was we \
    were what when where which while who whom why will with you your yours yourself yourselves";

/// The name, the stemmer, and the code of NLTK's list of stop words if that is used. Add to the
/// end, because OIDs follow this order.
const LANGUAGES: [(&str, Algorithm, Option<&str>); 17] = [
    ("english", Algorithm::English, None),
    ("arabic", Algorithm::Arabic, None),
    ("danish", Algorithm::Danish, Some("da")),
    ("dutch", Algorithm::Dutch, Some("nl")),
    ("finnish", Algorithm::Finnish, Some("fi")),
    ("french", Algorithm::French, Some("fr")),
    ("german", Algorithm::German, Some("de")),
    ("hungarian", Algorithm::Hungarian, Some("hu")),
    ("italian", Algorithm::Italian, Some("it")),
    ("norwegian", Algorithm::Norwegian, Some("no")),
    ("portuguese", Algorithm::Portuguese, Some("pt")),
    ("romanian", Algorithm::Romanian, None),
    ("russian", Algorithm::Russian, Some("ru")),
    ("spanish", Algorithm::Spanish, Some("es")),
    ("swedish", Algorithm::Swedish, Some("sv")),
    ("tamil", Algorithm::Tamil, None),
    ("turkish", Algorithm::Turkish, Some("tr")),
];

/// PostgreSQL's other languages.
const MISSING_LANGUAGES: &str =
    "armenian basque catalan greek hindi indonesian irish lithuanian nepali serbian yiddish";

/// A language of text search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Language(usize);

impl Language {
    pub(super) const ENGLISH: Self = Self(0);

    /// In the order of their OIDs.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..LANGUAGES.len()).map(Self)
    }

    /// Finds one by its English name.
    pub fn named(name: &str) -> Result<Self> {
        Self::find(name)?.ok_or_else(|| {
            error!(
                UNDEFINED_OBJECT,
                "text search language \"{name}\" does not exist"
            )
        })
    }

    /// Fails for a language that only PostgreSQL has.
    pub(super) fn find(name: &str) -> Result<Option<Self>> {
        if MISSING_LANGUAGES.split(' ').any(|missing| missing == name) {
            return Err(Error::unsupported(format_args!("text search in {name}"))
                .with_hint("pg_ts_config lists the languages."));
        }
        Ok(Self::all().find(|own| own.name() == name))
    }

    /// Its English name, in lower case.
    pub fn name(self) -> &'static str {
        LANGUAGES[self.0].0
    }

    pub(super) fn number(self) -> u32 {
        self.0 as u32
    }

    /// Whether it has a list of stop words.
    pub fn has_stop_words(self) -> bool {
        self == Self::ENGLISH || LANGUAGES[self.0].2.is_some()
    }

    pub(super) fn stem(self, word: &str) -> Cow<'_, str> {
        let stemmer = Stemmer::create(LANGUAGES[self.0].1);
        // PostgreSQL has a later version of this stemmer, which adds this step.
        if self.name() == "russian" && word.contains('ё') {
            return stemmer.stem(&word.replace('ё', "е")).into_owned().into();
        }
        stemmer.stem(word)
    }

    pub(super) fn is_stop_word(self, word: &str) -> bool {
        static LISTS: [OnceLock<HashSet<&str>>; LANGUAGES.len()] =
            [const { OnceLock::new() }; LANGUAGES.len()];
        LISTS[self.0]
            .get_or_init(|| self.stop_words())
            .contains(word)
    }

    /// NLTK took its lists from PostgreSQL, and has since changed a few words.
    fn stop_words(self) -> HashSet<&'static str> {
        let (added, removed) = match self.name() {
            "english" => (ENGLISH_STOP_WORDS, ""),
            "french" => ("", "ils les"),
            "german" => (
                "unse unsem unsen unses",
                "dass unsere unserem unseren unseres",
            ),
            "hungarian" => (
                "első elő először előtt ő ők őket",
                "elsõ elõ elõször elõtt õ õk õket",
            ),
            "portuguese" => ("", "estar haver ser é"),
            "spanish" => ("vosostras vosostros", "vosotras vosotros"),
            _ => ("", ""),
        };
        let listed = LANGUAGES[self.0].2.map(stop_words::get).unwrap_or_default();
        let mut words: HashSet<_> = listed.iter().copied().collect();
        words.extend(added.split_whitespace());
        for word in removed.split_whitespace() {
            words.remove(word);
        }
        words
    }
}

impl Serialize for Language {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for Language {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::named(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    /// Another version may give other lexemes than those that indexes hold.
    #[test]
    fn the_libraries_are_those_that_built_the_indexes() {
        let lock_file = include_str!("../../../Cargo.lock");
        for (name, version) in [("rust-stemmers", "1.3.0"), ("stop-words", "0.10.2")] {
            let entry = format!("name = \"{name}\"\nversion = \"{version}\"");
            assert!(lock_file.contains(&entry), "{name} has changed");
        }
    }

    #[test]
    fn a_stemmer_accepts_letters_of_any_script() {
        let letters: Vec<char> = "aeinrstlmuéäőışțßаеиностьالونيهتகள்ைம漢".chars().collect();
        let mut rng = StdRng::seed_from_u64(1);
        for language in Language::all() {
            for _ in 0..2000 {
                // Neighbors in the list belong to one script.
                let script = &letters[rng.random_range(0..letters.len())..];
                let script = &script[..script.len().min(9)];
                let length = rng.random_range(1..10);
                let word: String = (0..length)
                    .map(|_| script.choose(&mut rng).unwrap())
                    .collect();
                let stem = language.stem(&word);
                assert!(stem.len() <= 2 * word.len() + 4, "{word}: {stem}");
            }
        }
    }
}
