//! Namespace definitions: numbered databases with an optional name, quotas and TTL rules.
//!
//! Every database starts as a namespace without a name or limits. The definitions are part of the
//! settings, and change on all workers together.

mod fields;
pub mod file;
pub mod ttl;

use crate::durability::Level;
use auth::NamespaceNames;
pub use fields::{FIELDS, Field};
use shards::{Db, Eviction};
use std::fmt;
use std::str::FromStr;

/// Maximum length of a namespace name.
const NAME_BYTES_MAX: usize = 64;

/// The definition of one namespace. A limit of zero means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespace {
    /// The database number.
    pub db: Db,
    /// The name, which `SELECT` also accepts; empty for none.
    pub name: String,
    /// Maximum number of keys.
    pub keys_max: u64,
    /// Maximum memory for the keys, in bytes.
    pub bytes_max: u64,
    /// Maximum requests per second.
    pub ops_max: u64,
    /// Maximum connections that have it selected.
    pub clients_max: u32,
    /// Maximum size of a value or collection element, in bytes.
    pub value_bytes_max: u64,
    /// The durability level; `None` uses the server's.
    pub durability: Option<Level>,
    /// The eviction policy; `None` uses the server's.
    pub eviction: Option<Eviction>,
    /// The default TTL in seconds, for keys written without one.
    pub ttl_s: u64,
    /// Maximum TTLs by key prefix.
    pub retention: Vec<Retention>,
}

/// The maximum TTL for keys with a given prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The key prefix.
    pub prefix: String,
    /// The maximum TTL.
    pub seconds: u64,
}

impl Namespace {
    /// A namespace with default settings.
    fn plain(db: Db) -> Namespace {
        Namespace {
            db,
            ..Namespace::default()
        }
    }

    fn is_plain(&self) -> bool {
        *self == Namespace::plain(self.db)
    }

    /// The display name: its name, or else its number.
    pub fn title(&self) -> String {
        if self.name.is_empty() {
            self.db.0.to_string()
        } else {
            self.name.clone()
        }
    }

    /// Whether its writes need checks before or after they run.
    pub fn rules_writes(&self) -> bool {
        self.keys_max > 0
            || self.bytes_max > 0
            || self.value_bytes_max > 0
            || self.ttl_s > 0
            || !self.retention.is_empty()
    }

    /// The limits that cores enforce at run time. A replica mirrors its primary, so it has no key
    /// or memory limit and never evicts.
    fn quota(&self, is_replica: bool) -> Option<Namespace> {
        let mut limits = self.clone();
        if is_replica {
            limits.keys_max = 0;
            limits.bytes_max = 0;
            limits.eviction = None;
        }
        let is_any = limits.keys_max > 0
            || limits.bytes_max > 0
            || limits.ops_max > 0
            || limits.clients_max > 0
            || limits.eviction.is_some();
        is_any.then_some(limits)
    }

    /// Changes one field, by its name.
    ///
    /// # Errors
    /// If the field is unknown or the value is invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let Some(field) = FIELDS
            .iter()
            .find(|field| field.name.eq_ignore_ascii_case(name))
        else {
            let names: Vec<&str> = FIELDS.iter().map(|field| field.name).collect();
            return Err(format!(
                "unknown namespace setting '{name}'; valid settings are {}",
                names.join(", ")
            ));
        };
        field
            .change(self, value)
            .map_err(|why| format!("{}: {why}", field.name))
    }
}

impl fmt::Display for Namespace {
    /// Writes the number and every non-default field.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plain = Namespace::plain(self.db);
        write!(f, "{}", self.db.0)?;
        let fields = FIELDS
            .iter()
            .map(|field| (field.name, (field.get)(self), (field.get)(&plain)));
        fields
            .filter(|(_, value, default)| value != default)
            .try_for_each(|(name, value, _)| write!(f, " {name}={value}"))
    }
}

impl FromStr for Namespace {
    type Err = String;

    fn from_str(text: &str) -> Result<Namespace, String> {
        let mut words = text.split_ascii_whitespace();
        let number = words.next().and_then(|word| word.parse().ok());
        let number =
            number.ok_or_else(|| format!("'{}' must start with a database number", text.trim()))?;
        let mut namespace = Namespace::plain(Db(number));
        for word in words {
            let (name, value) = word
                .split_once('=')
                .ok_or_else(|| format!("'{word}': expected setting=value"))?;
            namespace.set(name, value)?;
        }
        Ok(namespace)
    }
}

/// All namespaces with a non-default definition, sorted by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespaces(Vec<Namespace>);

impl Namespaces {
    /// The namespaces with a non-default definition.
    pub fn iter(&self) -> impl Iterator<Item = &Namespace> {
        self.0.iter()
    }

    /// A namespace's definition; `None` if it has only defaults.
    #[inline]
    pub fn get(&self, db: Db) -> Option<&Namespace> {
        self.0
            .binary_search_by_key(&db, |namespace| namespace.db)
            .ok()
            .map(|at| &self.0[at])
    }

    /// The limits that cores enforce at run time.
    pub fn quotas(&self, is_replica: bool) -> Vec<Namespace> {
        self.0
            .iter()
            .filter_map(|namespace| namespace.quota(is_replica))
            .collect()
    }

    /// Resolves a namespace name or number to its database, which must be below `db_count`.
    pub fn find(&self, word: &[u8], db_count: u16) -> Option<Db> {
        let number = shards::number::parse_u64(word).and_then(|number| u16::try_from(number).ok());
        let named = || {
            self.0
                .iter()
                .find(|namespace| !namespace.name.is_empty() && namespace.name.as_bytes() == word)
        };
        number
            .map(Db)
            .or_else(|| named().map(|namespace| namespace.db))
            .filter(|db| db.0 < db_count)
    }

    /// The name of a database, if it has one.
    pub fn name(&self, db: Db) -> Option<&str> {
        self.get(db)
            .map(|namespace| namespace.name.as_str())
            .filter(|name| !name.is_empty())
    }

    /// The named namespaces that `next` removes or replaces with one of another name.
    pub fn removed_in<'a>(&'a self, next: &'a Namespaces) -> impl Iterator<Item = &'a Namespace> {
        self.iter().filter(|namespace| {
            !namespace.name.is_empty() && next.name(namespace.db) != Some(&namespace.name)
        })
    }

    /// A database's display name.
    pub fn title(&self, db: Db) -> String {
        self.get(db)
            .map_or_else(|| db.0.to_string(), Namespace::title)
    }

    /// Changes a namespace's definition.
    ///
    /// # Errors
    /// If `change` fails, or another namespace has the same name.
    pub fn change(
        &mut self,
        db: Db,
        change: impl FnOnce(&mut Namespace) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut namespace = self
            .get(db)
            .cloned()
            .unwrap_or_else(|| Namespace::plain(db));
        change(&mut namespace)?;
        self.put(namespace)
    }

    /// Resets a namespace to the defaults.
    pub fn remove(&mut self, db: Db) {
        self.0.retain(|namespace| namespace.db != db);
    }

    /// Adds or replaces a definition. Fails if another namespace has the same name.
    pub fn put(&mut self, namespace: Namespace) -> Result<(), String> {
        let duplicate = self.0.iter().find(|other| {
            other.db != namespace.db && !other.name.is_empty() && other.name == namespace.name
        });
        if let Some(duplicate) = duplicate {
            return Err(format!(
                "namespace {} is already named {}",
                duplicate.db.0, duplicate.name
            ));
        }
        self.remove(namespace.db);
        if !namespace.is_plain() {
            let at = self.0.partition_point(|other| other.db < namespace.db);
            self.0.insert(at, namespace);
        }
        Ok(())
    }
}

impl NamespaceNames for Namespaces {
    fn database(&self, name: &str) -> Option<Db> {
        self.find(name.as_bytes(), u16::MAX)
    }
}

impl fmt::Display for Namespaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(Namespace::to_string).collect();
        f.write_str(&lines.join("; "))
    }
}

impl FromStr for Namespaces {
    type Err = String;

    /// Parses definitions separated by newlines, `;` or `,`. Lists in configuration files are
    /// joined with commas.
    fn from_str(text: &str) -> Result<Namespaces, String> {
        let mut namespaces = Namespaces::default();
        for part in text
            .split([';', ',', '\n'])
            .filter(|part| !part.trim().is_empty())
        {
            let namespace: Namespace = part.parse()?;
            if namespaces.get(namespace.db).is_some() {
                return Err(format!("namespace {} is defined twice", namespace.db.0));
            }
            namespaces.put(namespace)?;
        }
        Ok(namespaces)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &str = "1 name=shop max-memory=104857600 max-keys=1000 max-ops=500 max-clients=9 \
        max-value-size=4096 durability=periodic:100 eviction=allkeys-lru default-ttl=60 \
        retention=user::2592000+log:3600; 3 name=other";

    #[test]
    fn definitions_round_trip_through_text() {
        let namespaces: Namespaces = ALL.parse().unwrap();
        assert_eq!(namespaces.to_string(), ALL);
        assert_eq!(
            namespaces.get(Db(1)).unwrap().retention[0],
            Retention {
                prefix: "user:".into(),
                seconds: 2_592_000
            }
        );
        assert_eq!(
            "2 max-memory=1mb, 1 max-keys=0"
                .parse::<Namespaces>()
                .unwrap()
                .to_string(),
            "2 max-memory=1048576"
        );
        assert_eq!("".parse::<Namespaces>(), Ok(Namespaces::default()));
    }

    #[test]
    fn finds_a_namespace_by_name_or_number() {
        let namespaces: Namespaces = ALL.parse().unwrap();
        let found = |word: &str| namespaces.find(word.as_bytes(), 16).map(|db| db.0);
        assert_eq!(
            (
                found("shop"),
                found("1"),
                found("15"),
                found("16"),
                found("Shop"),
                found("")
            ),
            (Some(1), Some(1), Some(15), None, None, None)
        );
        assert_eq!(
            (namespaces.title(Db(3)), namespaces.title(Db(4))),
            ("other".to_owned(), "4".to_owned())
        );
    }

    #[test]
    fn invalid_definitions_are_explained() {
        for (text, why) in [
            ("shop", "must start with a database number"),
            ("1 name", "expected setting=value"),
            ("1 colour=red", "valid settings are name, max-memory"),
            ("1 name=5", "begins with a letter"),
            ("1 name=a; 2 name=a", "namespace 1 is already named a"),
            ("1 name=a; 1 name=b", "defined twice"),
            (
                "1 max-keys=many",
                "max-keys: argument couldn't be parsed into an integer",
            ),
            ("1 durability=often", "invalid durability"),
            ("1 eviction=often", "one of the following"),
            ("1 retention=user:", "prefix:seconds"),
            ("1 retention=a:1+a:2", "defined twice"),
        ] {
            let error = text.parse::<Namespaces>().expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
