//! The `db=` rule of a selector.
//!
//! Checks use numbers only. A namespace name grants nothing until the server replaces it with that
//! namespace's number.

use super::{BadRule, SYNTAX};
use crate::{Db, number};
use std::fmt;

const NO_SUCH_DATABASE: BadRule = BadRule::Invalid("The provided database ID is out of range");

/// One item of a `db=` rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DbGrant {
    /// A database.
    Number(Db),
    /// A namespace that has not been resolved.
    Name(Box<str>),
}

impl DbGrant {
    fn parse(item: &[u8]) -> Result<DbGrant, BadRule> {
        if let Some(db) = number::parse_i64(item) {
            return u16::try_from(db)
                .map(|db| DbGrant::Number(Db(db)))
                .map_err(|_| NO_SUCH_DATABASE);
        }
        let is_name = item.first().is_some_and(u8::is_ascii_alphabetic)
            && item
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte));
        str::from_utf8(item)
            .ok()
            .filter(|_| is_name)
            .map(|name| DbGrant::Name(name.into()))
            .ok_or(SYNTAX)
    }
}

impl fmt::Display for DbGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DbGrant::Number(db) => db.0.fmt(f),
            DbGrant::Name(name) => name.fmt(f),
        }
    }
}

/// The items of a `db=` rule, sorted and unique.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Databases(Vec<DbGrant>);

impl Databases {
    /// Parses a comma-separated list.
    pub(super) fn parse(text: &[u8]) -> Result<Databases, BadRule> {
        text.split(|byte| *byte == b',')
            .map(DbGrant::parse)
            .collect()
    }

    pub(super) fn contains(&self, db: Db) -> bool {
        self.0
            .iter()
            .any(|grant| matches!(grant, DbGrant::Number(number) if *number == db))
    }

    pub(super) fn grants(&self) -> &[DbGrant] {
        &self.0
    }

    /// The rule's text, which is empty if it allows no database.
    pub(super) fn rule(&self) -> String {
        if self.0.is_empty() {
            String::new()
        } else {
            format!(
                "db={}",
                self.0
                    .iter()
                    .map(DbGrant::to_string)
                    .collect::<Vec<_>>()
                    .join(",")
            )
        }
    }
}

impl FromIterator<DbGrant> for Databases {
    fn from_iter<I: IntoIterator<Item = DbGrant>>(grants: I) -> Databases {
        let mut grants: Vec<DbGrant> = grants.into_iter().collect();
        grants.sort_unstable();
        grants.dedup();
        Databases(grants)
    }
}
