//! The types into which PostgreSQL's default parser sorts tokens.

use serde::{Deserialize, Serialize};

macro_rules! token_types {
    ($($variant:ident $alias:literal $description:literal,)*) => {
        /// A type of token. It is part of the stored catalog format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum TokenType {
            $(#[doc = $description] #[serde(rename = $alias)] $variant),*
        }

        const ALL: &[(TokenType, &str, &str)] = &[$((TokenType::$variant, $alias, $description)),*];
    };
}

// In the order of their numbers.
token_types! {
    AsciiWord "asciiword" "Word, all ASCII",
    Word "word" "Word, all letters",
    NumberedWord "numword" "Word, letters and digits",
    Email "email" "Email address",
    Url "url" "URL",
    Host "host" "Host",
    Scientific "sfloat" "Scientific notation",
    Version "version" "Version number",
    NumberedPart "hword_numpart" "Hyphenated word part, letters and digits",
    Part "hword_part" "Hyphenated word part, all letters",
    AsciiPart "hword_asciipart" "Hyphenated word part, all ASCII",
    Blank "blank" "Space symbols",
    Tag "tag" "XML tag",
    Protocol "protocol" "Protocol head",
    NumberedCompound "numhword" "Hyphenated word, letters and digits",
    AsciiCompound "asciihword" "Hyphenated word, all ASCII",
    Compound "hword" "Hyphenated word, all letters",
    UrlPath "url_path" "URL path",
    File "file" "File or path name",
    Decimal "float" "Decimal notation",
    Signed "int" "Signed integer",
    Unsigned "uint" "Unsigned integer",
    Entity "entity" "XML entity",
}

impl TokenType {
    /// The OID of the only parser.
    pub const PARSER_OID: u32 = 3722;

    /// In the order of their numbers.
    pub fn all() -> impl Iterator<Item = Self> {
        ALL.iter().map(|(ty, ..)| *ty)
    }

    /// Its number in the catalogs.
    pub fn number(self) -> i32 {
        self as i32 + 1
    }

    /// Its name in SQL.
    pub fn alias(self) -> &'static str {
        ALL[self as usize].1
    }

    /// Whether tokens of this type can go to a dictionary.
    pub fn is_indexable(self) -> bool {
        !matches!(
            self,
            Self::Blank | Self::Tag | Self::Protocol | Self::Entity
        )
    }

    pub(crate) fn description(self) -> &'static str {
        ALL[self as usize].2
    }
}
