//! The table of namespace settings: name, description, type and accessors.

use super::{NAME_BYTES_MAX, Namespace, Retention};
use crate::durability::Level;
use crate::settings::{Kind, U32_MAX, UNBOUNDED, put};
use shards::evict::Eviction;
use std::fmt::Write;

/// The maximum TTL: a hundred years, in seconds.
const SECONDS_MAX: u64 = 3_155_760_000;

/// One namespace setting.
pub struct Field {
    /// Its name in `NAMESPACE CONFIG` and in files.
    pub name: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// The value's type and range.
    pub kind: Kind,
    /// Formats the current value.
    pub get: fn(&Namespace) -> String,
    set: fn(&mut Namespace, &str) -> Result<(), String>,
}

impl Field {
    /// Validates and sets the value.
    ///
    /// # Errors
    /// If the value is invalid.
    pub(super) fn change(&self, namespace: &mut Namespace, text: &str) -> Result<(), String> {
        (self.set)(namespace, &self.kind.check(text)?)
    }
}

/// All namespace settings.
pub static FIELDS: &[Field] = &[
    Field {
        name: "name",
        summary: "Name that SELECT accepts in place of the number; empty for none.",
        kind: Kind::Text("a name that begins with a letter"),
        get: |n| n.name.clone(),
        set: |n, text| {
            let is_word =
                |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
            if text.len() > NAME_BYTES_MAX
                || !text.bytes().all(is_word)
                || text
                    .bytes()
                    .next()
                    .is_some_and(|first| !first.is_ascii_alphabetic())
            {
                return Err(format!(
                    "a name begins with a letter and has up to {NAME_BYTES_MAX} letters, digits, \
                     '-', '_' and '.'"
                ));
            }
            n.name = text.to_owned();
            Ok(())
        },
    },
    Field {
        name: "max-memory",
        summary: "Maximum memory for the namespace's keys, in bytes; 0 for no limit.",
        kind: Kind::Bytes(0, u64::MAX),
        get: |n| n.bytes_max.to_string(),
        set: |n, text| put(&mut n.bytes_max, text),
    },
    Field {
        name: "max-keys",
        summary: "Maximum number of keys; 0 for no limit.",
        kind: Kind::Count(0, UNBOUNDED, "keys"),
        get: |n| n.keys_max.to_string(),
        set: |n, text| put(&mut n.keys_max, text),
    },
    Field {
        name: "max-ops",
        summary: "Maximum requests per second, above which clients are throttled; 0 for no limit.",
        kind: Kind::Count(0, 1_000_000_000, "requests"),
        get: |n| n.ops_max.to_string(),
        set: |n, text| put(&mut n.ops_max, text),
    },
    Field {
        name: "max-clients",
        summary: "Maximum number of connections that have the namespace selected; 0 for no limit.",
        kind: Kind::Count(0, U32_MAX, "connections"),
        get: |n| n.clients_max.to_string(),
        set: |n, text| put(&mut n.clients_max, text),
    },
    Field {
        name: "max-value-size",
        summary: "Maximum size of a value or collection element, in bytes; 0 for no limit.",
        kind: Kind::Bytes(0, u64::MAX),
        get: |n| n.value_bytes_max.to_string(),
        set: |n, text| put(&mut n.value_bytes_max, text),
    },
    Field {
        name: "durability",
        summary: "Durability level of the namespace; default uses the server's level.",
        kind: Kind::Text("default, none, periodic:MS, every:WRITES or batch"),
        get: |n| {
            n.durability
                .map_or_else(|| DEFAULT.to_owned(), |level| level.to_string())
        },
        set: |n, text| unless_default(text, str::parse::<Level>).map(|level| n.durability = level),
    },
    Field {
        name: "eviction",
        summary: "Eviction policy when the namespace is full; default uses maxmemory-policy.",
        kind: Kind::Text("default, or a maxmemory-policy value"),
        get: |n| {
            n.eviction
                .map_or(DEFAULT, |policy| policy.name())
                .to_owned()
        },
        set: |n, text| unless_default(text, eviction_named).map(|policy| n.eviction = policy),
    },
    Field {
        name: "default-ttl",
        summary: "TTL in seconds for keys written without one; 0 for no expiry.",
        kind: Kind::Count(0, SECONDS_MAX as i64, "seconds"),
        get: |n| n.ttl_s.to_string(),
        set: |n, text| put(&mut n.ttl_s, text),
    },
    Field {
        name: "retention",
        summary: "Maximum TTL in seconds by key prefix; empty for no rules.",
        kind: Kind::Text("PREFIX:SECONDS rules separated by +"),
        get: |n| {
            let mut text = String::new();
            for Retention { prefix, seconds } in &n.retention {
                let _ = write!(
                    text,
                    "{}{prefix}:{seconds}",
                    if text.is_empty() { "" } else { "+" }
                );
            }
            text
        },
        set: |n, text| {
            n.retention = retention_of(text)?;
            Ok(())
        },
    },
];

const DEFAULT: &str = "default";

fn unless_default<T>(
    text: &str,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    if text.eq_ignore_ascii_case(DEFAULT) {
        Ok(None)
    } else {
        parse(text).map(Some)
    }
}

fn eviction_named(text: &str) -> Result<Eviction, String> {
    let name = Kind::Word(&Eviction::NAMES).check(text)?;
    Ok(Eviction::named(&name).expect("the policy name was just checked"))
}

fn retention_of(text: &str) -> Result<Vec<Retention>, String> {
    let mut rules: Vec<Retention> = Vec::new();
    for rule in text.split('+').filter(|rule| !rule.is_empty()) {
        let found = rule
            .rsplit_once(':')
            .and_then(|(prefix, seconds)| Some((prefix, seconds.parse().ok()?)));
        let (prefix, seconds) =
            found.ok_or_else(|| format!("'{rule}': expected prefix:seconds"))?;
        if !(1..=SECONDS_MAX).contains(&seconds) {
            return Err(format!(
                "'{rule}': the seconds must be between 1 and {SECONDS_MAX}"
            ));
        }
        // A prefix cannot contain the separators of namespaces, fields or rules.
        if !prefix
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !matches!(byte, b',' | b';'))
        {
            return Err(format!(
                "'{rule}': a prefix must be printable ASCII without spaces, ',', ';' or '+'"
            ));
        }
        if rules.iter().any(|other| other.prefix == prefix) {
            return Err(format!("prefix '{prefix}' is defined twice"));
        }
        rules.push(Retention {
            prefix: prefix.to_owned(),
            seconds,
        });
    }
    Ok(rules)
}
