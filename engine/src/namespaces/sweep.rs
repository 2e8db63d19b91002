//! Incremental scans of a namespace's existing keys, to erase a prefix or to apply retention rules.

mod driver;

use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use base::request::Request;
use base::slot_map::CoreId;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use shards::command::table::find_full;
use shards::shard::Cursor;
use shards::wire::Proto;
use shards::{Db, Kind};

/// Keys scanned per step. At about 100 ns each, a step takes 50 microseconds.
const KEYS_PER_STEP: usize = 512;

/// The result of one erase step on one worker.
#[derive(Clone, Copy, Debug)]
pub struct Erased {
    /// The worker.
    pub core: CoreId,
    /// The cursor for the next step; zero at the end.
    pub next: Cursor,
    /// Erased keys by type, in the order of [`Kind::ALL`].
    pub keys: [u64; Kind::ALL.len()],
    /// The memory that they used.
    pub bytes: u64,
    /// Keys that were skipped because a cross-shard command had locked them.
    pub held: u64,
}

/// One slice of erasing a worker's versioned stores. It travels as a [`ShardQuery::Run`], which no client's `NAMESPACE ERASE` does.
pub(crate) struct StoreErasure<'a> {
    pub(crate) db: Db,
    pub(crate) prefix: &'a [u8],
    pub(crate) may_write_all_keys: bool,
    /// Empty at the start.
    pub(crate) position: &'a [u8],
}

impl StoreErasure<'_> {
    pub(crate) fn to_query(&self) -> ShardQuery {
        let (command, _) = find_full(b"namespace|erase").expect("the command exists");
        let args = [self.prefix, &[u8::from(self.may_write_all_keys)][..], self.position];
        ShardQuery::Run(Request::of(command, self.db, Proto::Resp2, args.into_iter()), 0)
    }

    pub(crate) fn of(request: &Request) -> Option<StoreErasure<'_>> {
        let args = request.args();
        let erasure =
            || StoreErasure { db: request.db, prefix: args.get(0), may_write_all_keys: args.get(1) == [1], position: args.get(2) };
        (properties_of(request.command).action == Action::Namespace(NamespaceAction::Erase)).then(erasure)
    }
}

/// The response to a [`StoreErasure`].
pub(crate) struct StoresErased {
    /// Where to continue. Empty at the end.
    pub(crate) next: Vec<u8>,
    /// In the order of [`shards::stores::Tally::NAMES`].
    pub(crate) counts: Vec<u64>,
}

impl StoresErased {
    fn into_response(self) -> ShardResponse {
        ShardResponse::Keys(vec![self.next, self.counts.iter().flat_map(|count| count.to_le_bytes()).collect()])
    }

    pub(crate) fn of(responses: &[ShardResponse]) -> StoresErased {
        let [ShardResponse::Keys(parts)] = responses else { unreachable!("one worker was asked to erase") };
        StoresErased { next: parts[0].clone(), counts: parts[1].as_chunks().0.iter().map(|count| u64::from_le_bytes(*count)).collect() }
    }
}

/// The position of the continuous retention scan.
#[derive(Debug, Default)]
pub(crate) struct RetentionScan {
    db: Db,
    next: Cursor,
}
