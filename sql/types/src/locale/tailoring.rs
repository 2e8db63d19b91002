//! The options by which an ICU locale changes a language's order, such as `kn` in `en-u-kn`.

use icu_collator::CollatorPreferences;
use icu_collator::options::{AlternateHandling, CaseLevel, CollatorOptions, Strength};
use icu_collator::preferences::{CollationCaseFirst, CollationNumericOrdering};
use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// The names and values of ICU's older syntax, as in `und@colStrength=primary`, each with the one
/// that a language tag has for it.
const OLDER_WORDS: [(&str, &str); 11] = [
    ("colalternate", "ka"),
    ("colcasefirst", "kf"),
    ("colcaselevel", "kc"),
    ("colnumeric", "kn"),
    ("colstrength", "ks"),
    ("collation", "co"),
    ("primary", "level1"),
    ("secondary", "level2"),
    ("tertiary", "level3"),
    ("yes", "true"),
    ("no", "false"),
];

/// It is part of the stored catalog format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Tailoring {
    /// Digits sort as the number that they spell.
    is_numeric: bool,
    is_upper_first: bool,
    ignores_punctuation: bool,
    /// Case counts even if the level ignores it.
    #[serde(default)]
    has_case_level: bool,
    #[serde(default)]
    level: Level,
}

/// The finest difference that a comparison sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Level {
    #[default]
    Case,
    Accents,
    Letters,
}

const LEVELS: [Level; 3] = [Level::Case, Level::Accents, Level::Letters];
/// How many combinations the Boolean options have.
const FLAG_COMBINATIONS: usize = 16;

impl Tailoring {
    pub(super) const COUNT: usize = FLAG_COMBINATIONS * LEVELS.len();
    pub(super) const NONE: Self = Self::from_number(0);

    /// Splits a locale in lower case into its language tag and its options.
    pub(super) fn split(locale: &str) -> Result<(&str, Self)> {
        let Some((tag, options)) = locale.split_once('@') else {
            let (tag, keywords) = locale.split_once("-u-").unwrap_or((locale, ""));
            return Ok((tag, Self::parse(keywords.split_terminator('-'))?));
        };
        let words = options.split_terminator([';', '=']).map(|word| {
            let known = OLDER_WORDS.iter().find(|(older, _)| *older == word);
            known.map_or(word, |(_, newer)| newer)
        });
        Ok((tag, Self::parse(words)?))
    }

    fn parse<'a>(words: impl Iterator<Item = &'a str>) -> Result<Self> {
        let mut tailoring = Self::NONE;
        let mut words = words.peekable();
        while let Some(key) = words.next() {
            // A key has two letters, and a value more.
            match (key, words.next_if(|word| word.len() > 2)) {
                ("kn", None | Some("true")) => tailoring.is_numeric = true,
                ("kc", None | Some("true")) => tailoring.has_case_level = true,
                ("kf", Some("upper")) => tailoring.is_upper_first = true,
                ("ka", Some("shifted")) => tailoring.ignores_punctuation = true,
                ("ks", Some("level1")) => tailoring.level = Level::Letters,
                ("ks", Some("level2")) => tailoring.level = Level::Accents,
                ("kn" | "kc", Some("false")) | ("ks", Some("level3")) => {}
                (key, value) => {
                    let keyword = Vec::from_iter([key].into_iter().chain(value)).join("-");
                    let hint = "The options are kn, kf-upper, ka-shifted, ks-level1, ks-level2 \
                        and kc.";
                    let error = Error::unsupported(format_args!("the ICU option {keyword}"));
                    return Err(error.with_hint(hint));
                }
            }
        }
        Ok(tailoring)
    }

    /// What follows the language tag in a locale with these options.
    pub(super) fn suffix(self) -> String {
        let keywords = [
            (self.ignores_punctuation, "-ka-shifted"),
            (self.has_case_level, "-kc-true"),
            (self.is_upper_first, "-kf-upper"),
            (self.is_numeric, "-kn-true"),
            (self.level == Level::Letters, "-ks-level1"),
            (self.level == Level::Accents, "-ks-level2"),
        ];
        let used = keywords.into_iter().filter(|(is_used, _)| *is_used);
        match String::from_iter(used.map(|(_, keyword)| keyword)) {
            none if none.is_empty() => none,
            some => format!("-u{some}"),
        }
    }

    /// Less than [`Self::COUNT`].
    pub(super) fn number(self) -> usize {
        usize::from(self.is_numeric)
            + 2 * usize::from(self.is_upper_first)
            + 4 * usize::from(self.ignores_punctuation)
            + 8 * usize::from(self.has_case_level)
            + FLAG_COMBINATIONS * self.level as usize
    }

    pub(super) const fn from_number(number: usize) -> Self {
        Self {
            is_numeric: number & 1 != 0,
            is_upper_first: number & 2 != 0,
            ignores_punctuation: number & 4 != 0,
            has_case_level: number & 8 != 0,
            level: LEVELS[number / FLAG_COMBINATIONS],
        }
    }

    pub(super) fn apply(
        self,
        preferences: &mut CollatorPreferences,
        options: &mut CollatorOptions,
    ) {
        if self.is_numeric {
            preferences.numeric_ordering = Some(CollationNumericOrdering::True);
        }
        if self.is_upper_first {
            preferences.case_first = Some(CollationCaseFirst::Upper);
        }
        if self.ignores_punctuation {
            options.alternate_handling = Some(AlternateHandling::Shifted);
        }
        if self.has_case_level {
            options.case_level = Some(CaseLevel::On);
        }
        match self.level {
            Level::Case => {}
            Level::Accents => options.strength = Some(Strength::Secondary),
            Level::Letters => options.strength = Some(Strength::Primary),
        }
    }
}
