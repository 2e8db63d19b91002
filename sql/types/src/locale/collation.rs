//! The collations, and the keys by which they sort.
//!
//! The key of a deterministic collation ends with the text, so texts are equal only if their bytes
//! are. Under a nondeterministic one, texts are equal if their keys are.

use std::sync::{LazyLock, OnceLock};

use icu_collator::CollatorBorrowed;
use icu_collator::options::{AlternateHandling, CollatorOptions, MaxVariable};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::tailoring::Tailoring;
use super::{Letters, is_c_locale};
use crate::error::error;
use crate::{Datum, Result};

/// Add to the end, because OIDs follow this order.
const REGIONS: &str = "ar_EG ar_SA bg_BG bn_BD ca_ES cs_CZ da_DK de_AT de_CH de_DE el_GR en_AU \
    en_CA en_GB en_IE en_IN en_NZ en_SG en_US en_ZA es_AR es_CL es_CO es_ES es_MX et_EE fa_IR \
    fi_FI fr_BE fr_CA fr_CH fr_FR he_IL hi_IN hr_HR hu_HU id_ID is_IS it_IT ja_JP ko_KR lt_LT \
    lv_LV ms_MY nb_NO nl_BE nl_NL nn_NO pl_PL pt_BR pt_PT ro_RO ru_RU sk_SK sl_SI sr_RS sv_SE \
    th_TH tr_TR uk_UA vi_VN zh_CN zh_HK zh_TW";
const ICU_SUFFIX: &str = "-x-icu";
const C_OID: u32 = 950;
const POSIX_OID: u32 = 951;
const FIRST_LISTED_OID: u32 = 14_000;

/// An order of text. A user-defined one equals any other with the same rules.
#[derive(Clone, Copy, Debug)]
pub struct Collation {
    /// The position of a built-in one in [`DEFINITIONS`].
    base: usize,
    tailoring: Tailoring,
    is_nondeterministic: bool,
    /// Set if it is user-defined.
    declared_oid: Option<u32>,
}

/// The form in catalog records.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Builtin(String),
    Declared {
        oid: u32,
        base: String,
        tailoring: Tailoring,
        #[serde(default)]
        is_nondeterministic: bool,
    },
}

struct Definition {
    name: String,
    /// Its language tag. Without one, text sorts by bytes.
    tag: Option<String>,
    /// By the number of the tailoring.
    collators: [OnceLock<Box<CollatorBorrowed<'static>>>; Tailoring::COUNT],
}

static DEFINITIONS: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    let mut all: Vec<Definition> = Vec::new();
    let mut add = |name: String, tag: Option<&str>| {
        if all.iter().all(|known| known.name != name) {
            all.push(Definition {
                name,
                tag: tag.map(str::to_owned),
                collators: std::array::from_fn(|_| OnceLock::new()),
            });
        }
    };
    for name in ["C", "POSIX", "ucs_basic", "C.utf8"] {
        add(name.into(), None);
    }
    add("und-x-icu".into(), Some("und"));
    for region in REGIONS.split(' ') {
        let tag = region.replace('_', "-");
        add(region.into(), Some(&tag));
        add(format!("{region}.utf8"), Some(&tag));
        add(format!("{tag}-x-icu"), Some(&tag));
        add(format!("{}-x-icu", &tag[..2]), Some(&tag[..2]));
    }
    all
});

impl Collation {
    /// `C`
    pub const BYTES: Self = Self::builtin(0);

    /// Indexes store sort keys, and this with them. It is the version of ICU4X's collator, followed
    /// by a number that must rise whenever anything else changes a key.
    pub const VERSION: &str = "2.4.1.1";

    /// Every built-in collation except `default`, which stands for one of them.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..DEFINITIONS.len()).map(Self::builtin)
    }

    const fn builtin(base: usize) -> Self {
        Self {
            base,
            tailoring: Tailoring::NONE,
            is_nondeterministic: false,
            declared_oid: None,
        }
    }

    /// The same rules, as those of the user-defined collation with this OID.
    pub fn declared_as(self, oid: u32) -> Self {
        Self {
            declared_oid: Some(oid),
            ..self
        }
    }

    /// The rules of a language tag with options, such as `de-u-kn`.
    pub fn of_icu_locale(locale: &str) -> Result<Self> {
        let lower = locale.to_ascii_lowercase().replace('_', "-");
        let (tag, tailoring) = Tailoring::split(&lower)?;
        // ICU ignores an encoding, as in `en_US.utf8`.
        let tag = tag.split_once('.').map_or(tag, |(tag, _)| tag);
        let tag = if tag.is_empty() { "und" } else { tag };
        let has_tag = |own: &Self| {
            own.icu_locale()
                .is_some_and(|own| own.eq_ignore_ascii_case(tag))
        };
        let base = Self::all().find(has_tag).ok_or_else(|| {
            crate::Error::unsupported(format_args!("the ICU locale \"{locale}\""))
                .with_hint("pg_collation lists the locales.")
        })?;
        Ok(Self { tailoring, ..base })
    }

    /// The same rules of ICU, without comparing bytes to break a tie.
    pub fn nondeterministic(self) -> Self {
        Self {
            is_nondeterministic: true,
            ..self
        }
    }

    /// Whether texts with different bytes can be equal.
    pub fn is_nondeterministic(self) -> bool {
        self.is_nondeterministic
    }

    /// Finds a built-in one by its name in `pg_collation`.
    pub fn named(name: &str) -> Result<Self> {
        Self::all().find(|own| own.name() == name).ok_or_else(|| {
            error!(
                UNDEFINED_OBJECT,
                "collation \"{name}\" for encoding \"UTF8\" does not exist"
            )
        })
    }

    /// That of a locale of the C library.
    pub fn of_locale(name: &str) -> Option<Self> {
        if is_c_locale(name) {
            return Some(Self::BYTES);
        }
        let (region, encoding) = name.split_once('.').unwrap_or((name, "utf8"));
        let encoding = encoding.replace('-', "").to_ascii_lowercase();
        Self::named(&format!("{region}.{encoding}")).ok()
    }

    /// The name in `pg_collation` of the built-in one that it is, or is made from.
    pub fn name(self) -> &'static str {
        &DEFINITIONS[self.base].name
    }

    /// Its OID in `pg_collation`.
    pub fn oid(self) -> u32 {
        self.declared_oid.unwrap_or(match self.name() {
            "C" => C_OID,
            "POSIX" => POSIX_OID,
            _ => FIRST_LISTED_OID + self.base as u32,
        })
    }

    /// The same, if it is user-defined.
    pub fn declared_oid(self) -> Option<u32> {
        self.declared_oid
    }

    /// A number for its rules, by which expressions pass it without a catalog.
    pub fn code(self) -> u32 {
        let rules = self.base * Tailoring::COUNT + self.tailoring.number();
        2 * rules as u32 + u32::from(self.is_nondeterministic)
    }

    /// The inverse of [`Self::code`].
    pub fn from_code(code: i64) -> Option<Self> {
        let code = usize::try_from(code).ok()?;
        let rules = code / 2;
        let base = rules / Tailoring::COUNT;
        (base < DEFINITIONS.len()).then_some(Self {
            tailoring: Tailoring::from_number(rules % Tailoring::COUNT),
            is_nondeterministic: code % 2 == 1,
            ..Self::builtin(base)
        })
    }

    /// The language tag and options of a collation that PostgreSQL takes from ICU.
    pub fn icu_locale(self) -> Option<String> {
        Some(self.name().strip_suffix(ICU_SUFFIX)?.to_owned() + &self.tailoring.suffix())
    }

    /// Whether it sorts as [`Datum`] does.
    pub fn is_bytewise(self) -> bool {
        DEFINITIONS[self.base].tag.is_none()
    }

    /// Which characters are letters under it, and how they change case.
    pub fn letters(self) -> Letters {
        let name = self.name();
        match name.split_once('-') {
            Some((language, _)) => Letters::Icu(language),
            None if name == "ucs_basic" => Letters::Ascii,
            None => Letters::of_library_locale(name),
        }
    }

    /// Whether both give all texts the same order.
    pub fn sorts_like(self, other: Self) -> bool {
        self == other || (self.is_bytewise() && other.is_bytewise())
    }

    /// The version in `pg_collation`. Byte order has none.
    pub fn version(self) -> Option<&'static str> {
        (!self.is_bytewise()).then_some(Self::VERSION)
    }

    /// Bytes that sort as a value does, if it is text. Equal values have equal keys.
    pub fn key_of(self, value: &Datum) -> Option<Vec<u8>> {
        Some(match value {
            Datum::Text(text) => self.sort_key(text),
            Datum::Bpchar(text) => self.sort_key(text.trim_end_matches(' ')),
            Datum::Citext(text) => self.sort_key(&Letters::Ascii.lower(text)),
            Datum::UnicodeCitext(text) => self.sort_key(&Letters::Unicode.lower(text)),
            _ => return None,
        })
    }

    /// What to compare in place of a text. Any other value stays as it is, and so does a key.
    pub fn comparable(self, value: &Datum) -> Datum {
        if self.is_bytewise() {
            return value.clone();
        }
        let key = self.key_of(value);
        key.map_or_else(|| value.clone(), |key| key[..].into())
    }

    fn sort_key(self, text: &str) -> Vec<u8> {
        let mut key = Vec::new();
        if let Some(collator) = self.collator() {
            let Ok(()) = collator.write_sort_key_to(text, &mut key);
            key.push(0);
        }
        if self.ignores_punctuation() {
            // Among texts with the same letters, punctuation sorts before a letter in its place.
            for character in text.chars() {
                if Letters::Unicode.is_alphanumeric(character) {
                    key.push(u8::MAX);
                } else {
                    key.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                }
            }
            key.push(0);
        }
        if !self.is_nondeterministic {
            key.extend_from_slice(text.as_bytes());
        }
        key
    }

    /// The C library compares letters and digits first. ICU does not.
    fn ignores_punctuation(self) -> bool {
        !self.is_bytewise() && !self.name().ends_with(ICU_SUFFIX)
    }

    fn collator(self) -> Option<&'static CollatorBorrowed<'static>> {
        let definition = &DEFINITIONS[self.base];
        let tag = definition.tag.as_ref()?;
        Some(
            definition.collators[self.tailoring.number()].get_or_init(|| {
                let locale =
                    icu_locale_core::Locale::try_from_str(tag).expect("the tags are valid");
                let mut options = CollatorOptions::default();
                if self.ignores_punctuation() {
                    options.alternate_handling = Some(AlternateHandling::Shifted);
                    options.max_variable = Some(MaxVariable::Symbol);
                }
                let mut preferences = locale.into();
                self.tailoring.apply(&mut preferences, &mut options);
                let collator = CollatorBorrowed::try_new(preferences, options);
                Box::new(collator.expect("the rules are compiled in"))
            }),
        )
    }
}

impl PartialEq for Collation {
    fn eq(&self, other: &Self) -> bool {
        self.code() == other.code()
    }
}

impl Eq for Collation {}

impl std::hash::Hash for Collation {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.code().hash(state);
    }
}

impl Serialize for Collation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let base = self.name().to_owned();
        let tailoring = self.tailoring;
        let stored = match self.declared_oid {
            Some(oid) => Stored::Declared {
                oid,
                base,
                tailoring,
                is_nondeterministic: self.is_nondeterministic,
            },
            None => Stored::Builtin(base),
        };
        stored.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Collation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let found = match Stored::deserialize(deserializer)? {
            Stored::Builtin(name) => Self::named(&name),
            Stored::Declared {
                oid,
                base,
                tailoring,
                is_nondeterministic,
            } => Self::named(&base).map(|base| Self {
                tailoring,
                is_nondeterministic,
                ..base.declared_as(oid)
            }),
        };
        found.map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::hash_bytes;

    #[test]
    fn a_code_has_every_option() {
        let base = Collation::named("de-x-icu").unwrap();
        for number in 0..Tailoring::COUNT {
            let tailoring = Tailoring::from_number(number);
            let collation = Collation { tailoring, ..base };
            let locale = collation.icu_locale().unwrap();
            assert_eq!(Collation::of_icu_locale(&locale), Ok(collation));
            for own in [collation, collation.nondeterministic()] {
                let decoded = Collation::from_code(own.code().into()).unwrap();
                assert_eq!(decoded.icu_locale().as_ref(), Some(&locale));
                assert_eq!(decoded.is_nondeterministic(), own.is_nondeterministic());
            }
        }
    }

    /// If this fails, change [`Collation::VERSION`] together with the expected values.
    #[test]
    fn the_version_covers_the_libraries_and_the_keys() {
        let lock_file = include_str!("../../../Cargo.lock");
        for (name, version) in [
            ("icu_casemap_data", "2.4.0"),
            ("icu_collator", "2.4.1"),
            ("icu_collator_data", "2.4.0"),
            ("icu_normalizer_data", "2.4.0"),
            ("icu_properties_data", "2.4.0"),
        ] {
            let entry = format!("name = \"{name}\"\nversion = \"{version}\"");
            assert!(lock_file.contains(&entry), "{name} has changed");
        }
        let text = "Ångström-2 chß Ёж 漢字";
        let keys = Vec::from_iter(Collation::all().flat_map(|own| own.sort_key(text)));
        assert_eq!(
            (Collation::VERSION, hash_bytes(&keys, 0)),
            ("2.4.1.1", 9_952_883_379_857_758_164)
        );
    }
}
