//! Finds the writes that would change the result of a search query that precedes them in a
//! transaction.
//!
//! A query is an engine command, so it runs after all of the transaction's writes.

use base::request::Request;
use persistence::records::catalog::SharedCatalog;
use shards::Db;
use shards::command::properties::{Action, Attribute};
use shards::command::{
    COMMANDS_BY_NUMBER, Category, Command, Flags, Handler, KeyAccess, Spread, keys_with_access,
};
use std::collections::BTreeSet;

/// The error for such a write.
pub(super) const WRITE_AFTER_QUERY: &[u8] =
    b"-ERR a search query queued earlier in this transaction would see this write; send the query \
      before MULTI\r\n";

/// The types of key that are never documents.
const OTHER_TYPES: [Category; 8] = [
    Category::Set,
    Category::Sortedset,
    Category::List,
    Category::String,
    Category::Bitmap,
    Category::Hyperloglog,
    Category::Geo,
    Category::Stream,
];

/// The key prefixes of the indexes that a transaction queries.
#[derive(Debug, Default)]
pub(super) struct QueriedPrefixes(BTreeSet<(Db, Vec<u8>)>);

impl QueriedPrefixes {
    /// Call for each queued request, with the database in which it will run.
    pub(super) fn note(&mut self, request: &Request, db: Db, catalog: &SharedCatalog) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let is_query =
            command.properties.has(Attribute::ReadsIndex) && !command.flags.has(Flags::WRITE);
        if is_query && let Some(schema) = catalog.get().resolve(db, request.args().get(1)) {
            self.0
                .extend(schema.prefixes().iter().map(|prefix| (db, prefix.clone())));
        }
    }

    /// Whether a request may change a document of those indexes.
    pub(super) fn is_changed_by(&self, request: &Request, db: Db) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if self.0.is_empty() || !may_write_keys(command) {
            return false;
        }
        // A flush or swap names no keys.
        if command.spread == Spread::Everywhere {
            return true;
        }
        let args = request.args();
        let is_queried = |key: &[u8]| {
            self.0
                .iter()
                .any(|(indexed_db, prefix)| *indexed_db == db && key.starts_with(prefix))
        };
        let is_for_other_type = OTHER_TYPES
            .into_iter()
            .any(|category| command.categories_own.has(category));
        keys_with_access(command, args).any(|(position, access)| {
            // A command of another type fails on a document, unless it overwrites the key.
            let may_change_document = if is_for_other_type {
                access.has(KeyAccess::OW)
            } else {
                !access.has(KeyAccess::RO)
            };
            may_change_document && is_queried(args.get(position))
        })
    }
}

fn may_write_keys(command: &Command) -> bool {
    if matches!(command.properties.action, Action::RunScript(_)) {
        return command.flags.has(Flags::MAY_REPLICATE);
    }
    matches!(command.handler, Handler::Shard(_)) && command.flags.has(Flags::WRITE)
}
