//! The flags that choose the keys of an import or an export.

use clap::Args;
use shards::glob;
use std::ffi::OsString;

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct KeyFilter {
    /// Copy only the keys that match a pattern of KEYS, such as 'user:*'. Repeatable.
    #[arg(long = "match", value_name = "PATTERN")]
    included: Vec<OsString>,

    /// Leave out the keys that match this pattern. Repeatable.
    #[arg(long = "exclude", value_name = "PATTERN")]
    excluded: Vec<OsString>,
}

impl KeyFilter {
    pub(crate) fn is_set(&self) -> bool {
        !self.included.is_empty() || !self.excluded.is_empty()
    }

    /// Whether `--match` names the wanted keys.
    pub(crate) fn selects(&self) -> bool {
        !self.included.is_empty()
    }

    pub(crate) fn includes(&self, key: &[u8]) -> bool {
        let matches = |pattern: &OsString| glob::matches(pattern.as_encoded_bytes(), key);
        (self.included.is_empty() || self.included.iter().any(matches))
            && !self.excluded.iter().any(matches)
    }

    /// Identifies the filter in a position file. It is empty if all keys are included.
    pub(crate) fn identity(&self) -> String {
        let flags = |name: &'static str, patterns: &[OsString]| -> String {
            let escaped = patterns
                .iter()
                .map(|text| text.as_encoded_bytes().escape_ascii());
            escaped.map(|text| format!(" {name} \"{text}\"")).collect()
        };
        flags("--match", &self.included) + &flags("--exclude", &self.excluded)
    }
}
