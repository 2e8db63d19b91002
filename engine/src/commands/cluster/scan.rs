//! `CLUSTERSCAN`: a `SCAN` whose cursor leads a cluster client from node to node.
//!
//! A cursor is `origin-{tag}-position`. The client routes by the hash tag. The position is a `SCAN`
//! cursor, which depends on the process's hash seed, so another process starts its partition again.

use super::layout::{Layout, PARTITION_SLOTS};
use super::slot_at;
use crate::commands::keyspace::{PARTITION_SHIFT, parse_scan_page};
use crate::commands::{CommandContext, NO_CLUSTER};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use base::request::Request;
use netio::Kernel;
use shards::command::{errors, find};
use shards::{PartitionId, Slot, number};
use std::ops::Range;
use wire::slot::SLOT_COUNT;
use wire::{Args, Reply};

/// The length of the prefix of the run ID that identifies this process.
const ORIGIN_BYTES: usize = 6;

struct Cursor {
    origin: String,
    /// With its braces.
    tag: String,
    position: u64,
}

impl Cursor {
    fn parse(text: &[u8]) -> Option<Cursor> {
        let mut parts = str::from_utf8(text).ok()?.splitn(3, '-');
        Some(Cursor {
            origin: parts.next()?.to_owned(),
            tag: parts.next()?.to_owned(),
            position: number::parse_u64(parts.next()?.as_bytes())?,
        })
    }
}

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`
pub(in crate::commands) fn clusterscan<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    if !ctx.sees_cluster() && !ctx.shared().replica_set.is_member() {
        return reply.error(NO_CLUSTER);
    }
    if let Err(why) = scan(ctx, request, &mut reply) {
        reply.error(&why);
    }
}

fn scan<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    reply: &mut Reply<'_>,
) -> Result<(), String> {
    let args = request.args();
    let (only, options) = split_options(args)?;
    if args.get(1) == b"0" {
        let first = only.map_or(0..PARTITION_SLOTS, |Slot(slot)| slot..slot + 1);
        write_page(&format!("0-{}-0", tag_among(first)), &[], reply);
        return Ok(());
    }
    let cursor = Cursor::parse(args.get(1)).ok_or("ERR Invalid cursor")?;
    let slot = Slot::of(cursor.tag.as_bytes());
    if only.is_some_and(|only| only != slot) {
        return Err("ERR Cursor slot mismatch with SLOT argument".to_owned());
    }
    let served = Layout::new(ctx).own_slots_from(slot)?;
    let partition = u64::from(PartitionId::of(slot).0);
    let origin = ctx.shared().run_id[..ORIGIN_BYTES].to_owned();
    let can_resume = cursor.origin == origin && cursor.position >> PARTITION_SHIFT == partition;
    let position = match can_resume {
        true => cursor.position,
        false => partition << PARTITION_SHIFT,
    };
    let wanted = only.map_or(0..served.end, |Slot(slot)| slot..slot + 1);

    let (command, _) = find(b"scan").expect("SCAN is in the command table");
    let position = position.to_string();
    let arguments = [b"scan", position.as_bytes()].into_iter().chain(options);
    let step = Request::of(command, request.db, request.proto, arguments);
    ctx.scatter_to(
        &[ctx.core_id()],
        CoreQuery::Run(step, ctx.now_ms()),
        Box::new(move |_, responses, reply| {
            let Some(CoreResponse::Part { bytes, .. }) = responses.first() else {
                unreachable!("the query returns a reply")
            };
            let Some((next, mut keys)) = parse_scan_page(bytes) else {
                return reply.raw(bytes);
            };
            // The shard's scan goes on beyond the slots that this node serves without a gap.
            keys.retain(|key| wanted.contains(&Slot::of(key).0));
            let reached = (next >> PARTITION_SHIFT) as u16 * PARTITION_SLOTS;
            let has_ended = next == 0 || reached >= wanted.end;
            let tag_at = |first: u16| tag_among(first..first + PARTITION_SLOTS);
            let next = match (has_ended, only) {
                (false, Some(_)) => format!("{origin}-{}-{next}", cursor.tag),
                (false, None) => format!("{origin}-{}-{next}", tag_at(reached)),
                (true, None) if wanted.end < SLOT_COUNT => format!("0-{}-0", tag_at(wanted.end)),
                (true, _) => "0".to_owned(),
            };
            write_page(&next, &keys, reply);
        }),
    );
    Ok(())
}

/// The value of `SLOT`, and the options that `SCAN` has too.
fn split_options(args: Args<'_>) -> Result<(Option<Slot>, Vec<&[u8]>), &'static str> {
    if !args.len().is_multiple_of(2) {
        return Err(errors::SYNTAX);
    }
    let mut only = None;
    let mut others = Vec::new();
    for index in (2..args.len()).step_by(2) {
        let option = args.get(index);
        let value = args.get(index + 1);
        if option.eq_ignore_ascii_case(b"slot") {
            only = Some(slot_at(value)?);
        } else {
            others.extend([option, value]);
        }
    }
    Ok((only, others))
}

/// A hash tag whose slot is one of `slots`.
fn tag_among(slots: Range<u16>) -> String {
    let is_among = |number: &u64| {
        let digits = number::Digits::of_u64(*number);
        slots.contains(&Slot::of(digits.as_bytes()).0)
    };
    let number = (0..).find(is_among).expect("every slot has a number");
    format!("{{{number}}}")
}

fn write_page(cursor: &str, keys: &[&[u8]], reply: &mut Reply<'_>) {
    reply.array(2);
    reply.bulk(cursor.as_bytes());
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}
