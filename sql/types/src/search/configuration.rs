//! Text search configurations, which choose the dictionaries for each type of token.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

use super::dictionary::{Lookup, SIMPLE_OID, stemmer_oid};
use super::{Dictionary, Language, TokenType, words};
use crate::error::error;
use crate::{Env, Letters, Result};

const SIMPLE_CONFIGURATION_OID: u32 = 3748;
const FIRST_LANGUAGE_OID: u32 = 13_200;

/// For each type of token, the OIDs of the dictionaries to try in turn. Other tokens are ignored.
pub type Mapping = BTreeMap<TokenType, Vec<u32>>;

/// A configuration that every database has.
pub struct BuiltinConfiguration {
    /// Values of `regconfig` store it.
    pub oid: u32,
    /// Its name in `pg_catalog`.
    pub name: &'static str,
    /// Its dictionaries.
    pub mapping: Mapping,
}

static BUILTIN: LazyLock<Vec<BuiltinConfiguration>> = LazyLock::new(|| {
    let simple = BuiltinConfiguration {
        oid: SIMPLE_CONFIGURATION_OID,
        name: "simple",
        mapping: mapping_of(SIMPLE_OID, SIMPLE_OID),
    };
    let languages = Language::all().map(|language| {
        // Russian text stems its Latin words as English.
        let of_ascii = match language.name() {
            "russian" => Language::ENGLISH,
            _ => language,
        };
        BuiltinConfiguration {
            oid: FIRST_LANGUAGE_OID + language.number(),
            name: language.name(),
            mapping: mapping_of(stemmer_oid(of_ascii), stemmer_oid(language)),
        }
    });
    [simple].into_iter().chain(languages).collect()
});

/// Takes the dictionaries for words of ASCII letters, and for those of any letters.
fn mapping_of(of_ascii: u32, of_letters: u32) -> Mapping {
    use TokenType::*;
    let entries = TokenType::all().filter_map(|ty| {
        let dictionary = match ty {
            AsciiWord | AsciiCompound | AsciiPart => of_ascii,
            Word | Compound | Part => of_letters,
            _ if !ty.is_indexable() => return None,
            _ => SIMPLE_OID,
        };
        Some((ty, vec![dictionary]))
    });
    entries.collect()
}

impl BuiltinConfiguration {
    /// In the order of their OIDs.
    pub fn all() -> &'static [Self] {
        &BUILTIN
    }

    /// The one with this OID.
    pub fn from_oid(oid: u32) -> Option<&'static Self> {
        BUILTIN.iter().find(|own| own.oid == oid)
    }

    /// Fails for a language that only PostgreSQL has.
    pub fn named(schema: Option<&str>, name: &str) -> Result<Option<&'static Self>> {
        if schema.is_some_and(|schema| schema != "pg_catalog") {
            return Ok(None);
        }
        Language::find(name)?;
        Ok(BUILTIN.iter().find(|own| own.name == name))
    }
}

/// A configuration in use.
#[derive(Clone, Copy)]
pub(crate) struct Configuration<'a> {
    mapping: &'a Mapping,
    letters: Letters,
    env: &'a dyn Env,
}

impl<'a> Configuration<'a> {
    pub(crate) fn from_oid(oid: u32, letters: Letters, env: &'a dyn Env) -> Result<Self> {
        let builtin = BuiltinConfiguration::from_oid(oid).map(|own| &own.mapping);
        let mapping = builtin.or_else(|| env.search_mapping(oid)).ok_or_else(|| {
            error!(
                UNDEFINED_OBJECT,
                "text search configuration with OID {oid} does not exist"
            )
        })?;
        Ok(Self {
            mapping,
            letters,
            env,
        })
    }

    /// One item for each position. A stop word is `None`.
    pub(super) fn lexemes(self, text: &str) -> impl Iterator<Item = Option<String>> {
        self.tokens(text)
            .filter_map(move |(ty, range)| self.lexeme(ty, &text[range]))
    }

    pub(super) fn tokens(self, text: &str) -> impl Iterator<Item = (TokenType, Range<usize>)> {
        words::tokens(text, self.letters)
    }

    /// `None` for a token that no dictionary knows, which takes no position.
    pub(super) fn lexeme(self, ty: TokenType, token: &str) -> Option<Option<String>> {
        let dictionaries = self.mapping.get(&ty).filter(|_| ty.is_indexable())?;
        let mut word = self.letters.lower(token);
        if word.len() > words::WORD_BYTES_MAX {
            return None;
        }
        for &oid in dictionaries {
            let dictionary =
                Dictionary::from_oid(oid).or_else(|| self.env.search_dictionary(oid))?;
            match dictionary.look_up(word, self.letters) {
                Lookup::Lexeme(lexeme) => return Some(Some(lexeme)),
                Lookup::StopWord => return Some(None),
                Lookup::Passed(next) => word = next,
            }
        }
        None
    }
}
