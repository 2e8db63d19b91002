//! The parts of `SINK` by which a connector creates a read-through sink and serves its loads.

use super::{CommandContext, changes};
use crate::loads::{Condition, Fill, LoadQuery, Row};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::psync::primary::{COORDINATOR_CORE, ReplicaStatus};
use base::request::Request;
use netio::Kernel;
use regions::edits;
use shards::change_index::{Position, ReadThrough, Sink};
use shards::command::errors;
use shards::number::parse_u64;
use shards::read_through::{Miss, Unsent};
use shards::stores::Access;
use shards::{Db, Slot};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long `SINK MISSES` waits for one.
const WAIT_MS: u64 = 500;
const TIMEOUT_MS_MIN: u64 = 100;
const TIMEOUT_MS_MAX: u64 = 60_000;
const ABSENT_MS_MAX: u64 = 3_600_000;
/// The arguments of each row in `SINK FILL`.
const ROW_ARGUMENTS: usize = 6;

const HAS_REPLICAS: &str = "ERR a read-through sink cannot be created while a replica is connected \
    with PSYNC, because it would report evicted keys as absent; detach it, and use a replica set \
    for failover";

/// `SINK CREATE name prefix READTHROUGH timeout absent [RESET]`
pub(super) fn create<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
) -> Result<(), String> {
    let is = |argument: &[u8], word: &str| argument.eq_ignore_ascii_case(word.as_bytes());
    let args: Vec<&[u8]> = request.args().iter_from(2).collect();
    let (resets, options) = match &args[2..] {
        [options @ .., last] if is(last, "reset") => (true, options),
        options => (false, options),
    };
    let settings = match options {
        [word, timeout, absent] if is(word, "readthrough") => parse_settings(timeout, absent)?,
        _ => return Err(errors::SYNTAX.into()),
    };
    changes::authorize(ctx, request, args[1], Access::ReadWrite)?;

    let request = request.clone();
    ctx.scatter_to(
        &[COORDINATOR_CORE],
        CoreQuery::ReplicationStatus,
        Box::new(move |ctx, responses, reply| {
            let Some(CoreResponse::ReplicationStatus(Some(status))) = responses.first() else {
                unreachable!("core 0 has the status")
            };
            if status.followers.iter().any(ReplicaStatus::wants_stream) {
                return reply.error(HAS_REPLICAS);
            }
            define(ctx, &request, settings, resets).unwrap_or_else(|error| reply.error(&error));
        }),
    );
    Ok(())
}

fn define<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    settings: ReadThrough,
    resets: bool,
) -> Result<(), String> {
    let name = request.args().get(2);
    let prefix = request.args().get(3);
    changes::edit(ctx, request, (prefix, Access::ReadWrite), |definition| {
        edits::create_sink(definition, name, prefix, Some(settings))?;
        if resets {
            // With a new ID it is another sink, as after a drop, but the prefix never lacks one.
            let mut sinks = definition.sinks.iter_mut();
            let sink = sinks.find(|sink| sink.name.as_bytes() == name);
            sink.expect("created above").id = definition.version;
        }
        Ok(())
    })
}

fn parse_settings(timeout: &[u8], absent: &[u8]) -> Result<ReadThrough, String> {
    let timeout_ms = parse_u64(timeout)
        .filter(|ms| (TIMEOUT_MS_MIN..=TIMEOUT_MS_MAX).contains(ms))
        .ok_or_else(|| {
            format!("ERR the timeout must be {TIMEOUT_MS_MIN} to {TIMEOUT_MS_MAX} milliseconds")
        })?;
    let absent_ms = parse_u64(absent)
        .filter(|ms| *ms <= ABSENT_MS_MAX)
        .ok_or_else(|| format!("ERR the absence must last 0 to {ABSENT_MS_MAX} milliseconds"))?;
    Ok(ReadThrough {
        timeout_ms,
        absent_ms,
    })
}

/// `SINK MISSES name`: replies with each load's ID, its key and the three fields of [`Unsent`].
pub(super) fn misses<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    db: Db,
    sink: &Sink,
    settings: ReadThrough,
) {
    let condition = Condition::Misses((db, sink.id), settings);
    let query = LoadQuery::Await(condition, ctx.now_ms() + WAIT_MS);
    ctx.scatter_to(
        &[ctx.core_id()],
        CoreQuery::Loads(query),
        Box::new(|_, responses, reply| {
            let misses = match responses.into_iter().next() {
                Some(CoreResponse::Misses(misses)) => misses,
                _ => Vec::new(),
            };
            reply.array(misses.len());
            for miss in misses {
                reply.array(5);
                reply.integer(miss.id as i64);
                reply.bulk(&miss.key);
                reply.integer(miss.unsent.is_flushed.into());
                match &miss.unsent.entry {
                    Some(entry) => reply.raw(entry),
                    None => reply.null(),
                }
                match miss.unsent.after.map(Position::milestone) {
                    Some((sequence, is_copied)) => {
                        reply.array(3);
                        reply.integer(miss.sink as i64);
                        reply.integer(sequence as i64);
                        reply.integer(is_copied.into());
                    }
                    None => reply.null(),
                }
            }
        }),
    );
}

/// `SINK FILL name (id key state expiry payload item-prefix)...`: replies with the number of rows
/// that were still wanted.
pub(super) fn fill<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    sink: &Sink,
) -> Result<(), String> {
    let args: Vec<&[u8]> = request.args().iter_from(3).collect();
    let (rows, []) = args.as_chunks::<ROW_ARGUMENTS>() else {
        return Err(errors::SYNTAX.into());
    };
    let fills: Option<Vec<Fill>> = rows
        .iter()
        .map(|row| parse_fill(request.db, sink, row))
        .collect();
    let mut fills = fills.ok_or(errors::SYNTAX)?;
    let now_ms = ctx.now_ms();
    ctx.shared()
        .loads
        .answer((request.db, sink.id), &mut fills, now_ms);

    let count = fills.len() as i64;
    let slot_map = ctx.slot_map();
    let owners = fills
        .iter()
        .map(|fill| slot_map.core_of(Slot::of(&fill.miss.key)));
    // With this core, the list is never empty.
    let cores: BTreeSet<_> = owners.chain([ctx.core_id()]).collect();
    ctx.scatter_to(
        &Vec::from_iter(cores),
        CoreQuery::Loads(LoadQuery::Fill(fills.into_iter().map(Arc::new).collect())),
        Box::new(move |_, _, reply| reply.integer(count)),
    );
    Ok(())
}

fn parse_fill(db: Db, sink: &Sink, row: &[&[u8]; ROW_ARGUMENTS]) -> Option<Fill> {
    let &[id, key, state, expires_at, payload, item_prefix] = row;
    let row = match &state.to_ascii_lowercase()[..] {
        b"found" => Row::Found {
            expires_at: expires_at.into(),
            payload: payload.into(),
            item_prefix: item_prefix.into(),
        },
        b"absent" => Row::Absent,
        b"invalid" => Row::Invalid,
        _ => return None,
    };
    let miss = Miss {
        db,
        sink: sink.id,
        id: parse_u64(id)?,
        key: key.into(),
        unsent: Unsent::default(),
    };
    Some(Fill { miss, row })
}
