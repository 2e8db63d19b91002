//! Dictionaries, which turn a token into a lexeme.

use serde::{Deserialize, Serialize};

use super::Language;
use crate::Result;
use crate::functions::without_accents;
use crate::locale::Letters;

pub(super) const SIMPLE_OID: u32 = 3765;
const FIRST_STEMMER_OID: u32 = 13_250;
const UNACCENT_OID: u32 = 13_514;

/// A dictionary with its options. It is part of the stored catalog format.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Dictionary {
    /// Keeps the word.
    Simple {
        /// The list of words to leave out.
        stop_words: Option<Language>,
        /// If false, the other words go to the next dictionary.
        accepts: bool,
    },
    /// Keeps the word's stem.
    Snowball {
        /// That of the stemmer.
        language: Language,
        /// The list of words to leave out.
        stop_words: Option<Language>,
    },
    /// Removes accents, and passes the word to the next dictionary.
    Unaccent,
}

/// What a dictionary makes of a word.
pub(crate) enum Lookup {
    Lexeme(String),
    StopWord,
    /// The next dictionary gets this word.
    Passed(String),
}

impl Dictionary {
    /// The OID and name of each built-in dictionary. That of the extension `unaccent` is last.
    pub fn builtin() -> impl Iterator<Item = (u32, String)> {
        let stemmers = Language::all()
            .map(|language| (stemmer_oid(language), format!("{}_stem", language.name())));
        [(SIMPLE_OID, "simple".to_owned())]
            .into_iter()
            .chain(stemmers)
            .chain([(UNACCENT_OID, "unaccent".to_owned())])
    }

    /// The built-in dictionary with this OID.
    pub fn from_oid(oid: u32) -> Option<Self> {
        match oid {
            SIMPLE_OID => Some(Self::Simple {
                stop_words: None,
                accepts: true,
            }),
            UNACCENT_OID => Some(Self::Unaccent),
            _ => {
                let language = Language::all().find(|own| stemmer_oid(*own) == oid)?;
                let stop_words = language.has_stop_words().then_some(language);
                Some(Self::Snowball {
                    language,
                    stop_words,
                })
            }
        }
    }

    /// The OID of the built-in dictionary with this name. That of `unaccent` can have any schema.
    pub fn builtin_oid(schema: Option<&str>, name: &str) -> Result<Option<u32>> {
        if name == "unaccent" {
            return Ok(Some(UNACCENT_OID));
        } else if schema.is_some_and(|schema| schema != "pg_catalog") {
            return Ok(None);
        }
        match name.strip_suffix("_stem") {
            Some(language) => Ok(Language::find(language)?.map(stemmer_oid)),
            None => Ok((name == "simple").then_some(SIMPLE_OID)),
        }
    }

    /// `word` is in lower case.
    pub(crate) fn look_up(self, word: String, letters: Letters) -> Lookup {
        match self {
            Self::Simple { stop_words, .. } | Self::Snowball { stop_words, .. }
                if stop_words.is_some_and(|list| list.is_stop_word(&word)) =>
            {
                Lookup::StopWord
            }
            Self::Simple { accepts: true, .. } => Lookup::Lexeme(word),
            Self::Simple { .. } => Lookup::Passed(word),
            // A stemmer can remove a whole word, but a lexeme cannot be empty.
            Self::Snowball { language, .. } => match language.stem(&word).into_owned() {
                stem if stem.is_empty() => Lookup::Lexeme(word),
                stem => Lookup::Lexeme(stem),
            },
            Self::Unaccent => match without_accents(&word) {
                plain if plain.is_empty() => Lookup::StopWord,
                // The C locale has left an accented capital as it was.
                plain => Lookup::Passed(letters.lower(&plain)),
            },
        }
    }
}

pub(super) fn stemmer_oid(language: Language) -> u32 {
    FIRST_STEMMER_OID + language.number()
}
