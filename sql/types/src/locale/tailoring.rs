//! The options by which an ICU locale changes a language's order, such as `kn` in `en-u-kn`.

use icu_collator::CollatorPreferences;
use icu_collator::options::{AlternateHandling, CollatorOptions};
use icu_collator::preferences::{CollationCaseFirst, CollationNumericOrdering};
use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// It is part of the stored catalog format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Tailoring {
    /// Digits sort as the number that they spell.
    is_numeric: bool,
    is_upper_first: bool,
    ignores_punctuation: bool,
}

impl Tailoring {
    pub(super) const COUNT: usize = 8;
    pub(super) const NONE: Self = Self::from_number(0);

    /// Reads what follows `-u-`, in lower case.
    pub(super) fn parse(keywords: &str) -> Result<Self> {
        let mut tailoring = Self::NONE;
        let mut words = keywords.split_terminator('-').peekable();
        while let Some(key) = words.next() {
            // A key has two letters, and a value more.
            match (key, words.next_if(|word| word.len() > 2)) {
                ("kn", None | Some("true")) => tailoring.is_numeric = true,
                ("kf", Some("upper")) => tailoring.is_upper_first = true,
                ("ka", Some("shifted")) => tailoring.ignores_punctuation = true,
                ("kn", Some("false")) | ("ks", Some("level3")) => {}
                (key, value) => {
                    let keyword = Vec::from_iter([key].into_iter().chain(value)).join("-");
                    return Err(Error::unsupported(format_args!("the ICU option {keyword}"))
                        .with_hint("The options are kn, kf-upper and ka-shifted."));
                }
            }
        }
        Ok(tailoring)
    }

    /// What follows the language tag in a locale with these options.
    pub(super) fn suffix(self) -> String {
        let keywords = [
            (self.ignores_punctuation, "-ka-shifted"),
            (self.is_upper_first, "-kf-upper"),
            (self.is_numeric, "-kn-true"),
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
    }

    pub(super) const fn from_number(number: usize) -> Self {
        Self {
            is_numeric: number & 1 != 0,
            is_upper_first: number & 2 != 0,
            ignores_punctuation: number & 4 != 0,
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
    }
}
