//! Presents a database of a shard to the search crate.

use search::{Error, JsonKind, JsonVisitor, Result, Schema};
use shards::indexing::HashView;
use shards::json::{self, Budget, JsonView, Kind, Path};
use shards::{Db, PartitionId, Shard};
use std::cell::{Cell, RefCell};
use wire::error::without_generic_code;

/// The steps of all paths in one document. It is less than a command gets, because every write to
/// the document pays it for every index.
const STEPS_MAX: usize = 500_000;

// The search crate numbers partitions with a `u8`.
const _: () = assert!(shards::key::PARTITION_COUNT == 256);

pub(super) struct Database<'a> {
    shard: &'a Shard,
    db: Db,
    now: u64,
    /// Spent on JSONPaths so far.
    steps: Cell<usize>,
}

impl<'a> Database<'a> {
    pub(super) fn new(shard: &'a Shard, db: Db, now: u64) -> Database<'a> {
        Database {
            shard,
            db,
            now,
            steps: Cell::new(0),
        }
    }
}

struct StoredHash<'a>(HashView<'a>);
/// All paths share one budget per document.
struct StoredJson<'a>(JsonView<'a>, RefCell<Budget>, &'a Cell<usize>);
struct StoredValue<'a>(json::Value<'a>);

/// Fails if a field of an index of JSON documents has an invalid path.
pub(crate) fn check_paths(schema: &Schema) -> Result<()> {
    schema
        .json_paths()
        .into_iter()
        .flatten()
        .try_for_each(|path| parse_path(path).map(drop))
}

fn parse_path(path: &str) -> Result<Path> {
    Path::parse(path.as_bytes()).map_err(|error| path_error(path, &error))
}

fn path_error(path: &str, error: &json::Error) -> Error {
    Error::syntax(format!(
        "path '{}': {}",
        path.escape_debug(),
        without_generic_code(&error.to_string())
    ))
}

impl search::Source for Database<'_> {
    fn now(&self) -> u64 {
        self.now
    }

    fn hash(&self, key: &[u8]) -> Option<impl search::Hash> {
        self.shard.hash_view(self.db, key, self.now).map(StoredHash)
    }

    fn scan(&self, partition: u8, cursor: u32, visit: &mut dyn FnMut(&[u8])) -> Option<u32> {
        self.shard
            .scan_partition(self.db, PartitionId(partition.into()), cursor, visit)
    }

    fn json(&self, key: &[u8]) -> Option<Box<dyn search::Json + '_>> {
        Some(Box::new(StoredJson(
            self.shard.json_view(self.db, key, self.now)?,
            RefCell::new(Budget::of(STEPS_MAX)),
            &self.steps,
        )))
    }

    fn path_units(&self) -> usize {
        self.steps.get()
    }

    fn address(&self, key: &[u8], field: &[u8]) -> Option<u32> {
        self.shard.field_address(self.db, key, field, self.now)
    }

    fn value_at(&self, address: u32, name_bytes: usize, value_bytes: usize) -> Option<&[u8]> {
        self.shard.value_at(address, name_bytes, value_bytes)
    }

    fn address_epoch(&self) -> u32 {
        self.shard.address_epoch()
    }
}

impl search::Hash for StoredHash<'_> {
    fn partition(&self) -> u8 {
        self.0.partition.0 as u8
    }

    fn expires_at(&self) -> Option<u64> {
        self.0.expires_at
    }

    fn field(&self, name: &[u8]) -> Option<(&[u8], Option<u64>)> {
        self.0.field(name)
    }

    fn each(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        self.0.each(visit);
    }
}

impl search::Json for StoredJson<'_> {
    fn partition(&self) -> u8 {
        self.0.partition.0 as u8
    }

    fn expires_at(&self) -> Option<u64> {
        self.0.expires_at
    }

    fn select(&self, path: &str, visit: JsonVisitor<'_>) -> Result<()> {
        let left = self.1.borrow().left();
        let matches = parse_path(path)?.select(self.0.root, &mut self.1.borrow_mut());
        self.2
            .set(self.2.get() + path.len() + left - self.1.borrow().left());
        let matches = matches.map_err(|_| {
            Error::too_large(format!(
                "the paths need more than {STEPS_MAX} steps in one document"
            ))
        })?;
        matches
            .into_iter()
            .try_for_each(|value| visit(&StoredValue(value)))
    }
}

impl search::JsonValue for StoredValue<'_> {
    fn kind(&self) -> JsonKind<'_> {
        match self.0.kind() {
            Kind::Null => JsonKind::Null,
            Kind::Bool => JsonKind::Bool(self.0.as_bool() == Some(true)),
            Kind::Number => self.0.as_f64().map_or(JsonKind::Null, JsonKind::Number),
            Kind::String => JsonKind::String(self.0.text()),
            Kind::Array => JsonKind::Array,
            Kind::Object => JsonKind::Object,
        }
    }

    fn each(&self, visit: JsonVisitor<'_>) -> Result<()> {
        self.0
            .children()
            .try_for_each(|element| visit(&StoredValue(element)))
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }
}
