//! The rules for text that depend on a locale: which characters are letters and have a case, and
//! how text sorts.

mod collation;
mod letters;
mod tailoring;

use serde::{Deserialize, Serialize};

pub use self::collation::Collation;
pub use self::letters::Letters;
pub(crate) use self::letters::{category, is_mark};
use crate::Result;
use crate::error::error;

/// The locale of a database, which never changes. The default is `C`, as in release 0.2.0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Locale {
    /// `LC_COLLATE`, as it was written.
    pub collate: String,
    /// `LC_CTYPE`, as it was written.
    pub ctype: String,
    /// `ICU_LOCALE`, which overrides `collate`.
    pub icu: Option<String>,
    /// The default collation.
    pub collation: Collation,
}

impl Default for Locale {
    fn default() -> Self {
        Self {
            collate: "C".into(),
            ctype: "C".into(),
            icu: None,
            collation: Collation::BYTES,
        }
    }
}

impl Locale {
    /// Checks the names, which are those of the C library, such as `en_US.UTF-8`, except for `icu`.
    pub fn new(collate: &str, ctype: &str, icu: Option<&str>) -> Result<Self> {
        let invalid = |name: &str| {
            error!(WRONG_OBJECT_TYPE, "invalid locale name: \"{name}\"")
                .with_hint("pg_collation lists the locales.")
        };
        let of_library = |name: &str| Collation::of_locale(name).ok_or_else(|| invalid(name));
        of_library(ctype)?;
        let mut collation = of_library(collate)?;
        if let Some(tag) = icu {
            let name = format!("{}-x-icu", tag.replace('_', "-"));
            collation = Collation::named(&name).map_err(|_| invalid(tag))?;
        }
        Ok(Self {
            collate: collate.into(),
            ctype: ctype.into(),
            icu: icu.map(str::to_owned),
            collation,
        })
    }

    /// The collation whose [letters](Collation::letters) a text has unless it declares another.
    pub fn ctype_collation(&self) -> Collation {
        let of_library = Collation::of_locale(&self.ctype).filter(|_| self.icu.is_none());
        of_library.unwrap_or(self.collation)
    }

    /// The letters of text search and trigrams, which follow `LC_CTYPE` also under ICU.
    pub fn search_letters(&self) -> Letters {
        Letters::of_library_locale(&self.ctype)
    }

    /// Those of [`Self::ctype_collation`], which this need not look up.
    pub fn default_letters(&self) -> Letters {
        match self.icu {
            Some(_) => self.collation.letters(),
            None => self.search_letters(),
        }
    }

    /// The letters of `citext` keys, of the entries of trigram indexes, and of
    /// [`Casing::OfDatabase`](crate::Casing::OfDatabase). They follow no language.
    pub fn letters(&self) -> Letters {
        if self.icu.is_none() && is_c_locale(&self.ctype) {
            Letters::Ascii
        } else {
            Letters::Unicode
        }
    }
}

fn is_c_locale(name: &str) -> bool {
    name.eq_ignore_ascii_case("C") || name.eq_ignore_ascii_case("POSIX")
}
