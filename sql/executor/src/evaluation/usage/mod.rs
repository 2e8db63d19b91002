//! What this process has observed of its workload: statement statistics and index advice. Neither
//! is stored or shared between nodes.

mod advice;
mod normalize;
mod statements;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use sql_planner::metadata::Table;

pub use self::advice::IndexAdvice;
pub(crate) use self::advice::{Advisor, ScanReport};
pub use self::normalize::normalize;
pub(crate) use self::statements::{CachedEntry, Execution, Statements};
pub use self::statements::{StatementFilter, StatementKey, StatementTotals};
use super::Context;
use crate::foundation::names::{READ_ALL_STATS, is_system_schema};

/// The name of the extension, with which the names of its views start.
const EXTENSION: &str = "pg_stat_statements";
/// A full table drops this fraction of one user's entries at once.
const EVICTED_DIVISOR: usize = 20;

/// Removes the least valuable entries of the user who has the most, so that no user can push
/// another below an equal share.
fn evict<K: Clone + Eq + Hash, V, W: Ord>(
    entries: &mut HashMap<K, V>,
    user: impl Fn(&V) -> &str,
    value: impl Fn(&V) -> W,
) {
    let mut by_user = HashMap::<&str, Vec<(W, &K)>>::new();
    entries.iter().for_each(|(key, entry)| {
        by_user
            .entry(user(entry))
            .or_default()
            .push((value(entry), key))
    });
    let mut largest = by_user
        .into_values()
        .max_by_key(Vec::len)
        .unwrap_or_default();
    largest.sort_by(|a, b| a.0.cmp(&b.0));
    let evicted: Vec<K> = largest
        .iter()
        .take(largest.len().div_ceil(EVICTED_DIVISOR))
        .map(|(_, key)| K::clone(key))
        .collect();
    evicted.iter().for_each(|key| _ = entries.remove(key));
}

impl Context {
    /// Looks up a system table. The views of an extension exist while it is installed, in its
    /// schema as well as in `pg_catalog`.
    pub(crate) fn system_table(&self, schema: &str, name: &str) -> Option<Arc<Table>> {
        let (schema, name) = if (schema, name) == ("corewheel", "placement") {
            ("pg_catalog", "pg_placement")
        } else {
            (schema, name)
        };
        let is_member = name.starts_with(EXTENSION)
            && self
                .catalog()
                .objects()
                .extension(EXTENSION)
                .is_some_and(|own| own.schema == schema);
        let schema = if is_member {
            "pg_catalog"
        } else {
            Some(schema).filter(|schema| is_system_schema(schema))?
        };
        self.session()
            .instance
            .engine
            .system_table(schema, name)
            .filter(|table| self.is_installed(table))
    }

    /// False for a view of an extension that this database lacks.
    pub fn is_installed(&self, system_table: &Table) -> bool {
        !system_table.name.starts_with(EXTENSION)
            || self.catalog().objects().extension(EXTENSION).is_some()
    }

    fn is_monitor(&self) -> bool {
        self.acts_as(READ_ALL_STATS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_takes_the_least_valuable_entries_of_the_largest_user() {
        let mut entries: HashMap<_, _> = (0..50)
            .map(|number| {
                (
                    number,
                    (if number < 10 { "small" } else { "large" }, number),
                )
            })
            .collect();
        evict(&mut entries, |entry| entry.0, |entry| entry.1);
        assert_eq!(
            Vec::from_iter((0..50).filter(|number| !entries.contains_key(number))),
            [10, 11]
        );
    }
}
