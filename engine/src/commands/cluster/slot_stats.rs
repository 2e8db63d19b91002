//! `CLUSTER SLOT-STATS`. As in Redis without `cluster-slot-stats-enabled`, the only statistic is
//! the number of keys.

use super::layout::{Layout, PARTITION_SLOTS};
use super::slot_at;
use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use netio::Kernel;
use shards::command::errors;
use shards::{PartitionId, Slot, number};
use std::cmp::Reverse;
use std::ops::Range;
use wire::slot::SLOT_COUNT;
use wire::{Args, Reply};

const LIMIT_DEFAULT: usize = 16;

#[derive(Clone, Copy)]
enum Order {
    BySlot,
    MostKeys(usize),
    FewestKeys(usize),
}

/// A report that is being collected, one partition per step.
struct Census {
    order: Order,
    /// Ascending.
    slots: Vec<u16>,
    /// The key counts of the first slots.
    counts: Vec<u64>,
}

/// `CLUSTER SLOT-STATS (SLOTSRANGE start end | ORDERBY key-count [LIMIT n] [ASC | DESC])`
pub(super) fn report<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) {
    let (slots, order) = match parse(args) {
        Ok(parsed) => parsed,
        Err(why) => return reply.error(&why),
    };
    let census = Census {
        order,
        slots: Layout::new(ctx).held_among(slots),
        counts: Vec::new(),
    };
    count_next_partition(ctx, census, reply);
}

fn parse(args: Args<'_>) -> Result<(Range<u16>, Order), String> {
    if args.get(2).eq_ignore_ascii_case(b"slotsrange") && args.len() == 5 {
        let Slot(start) = slot_at(args.get(3))?;
        let Slot(end) = slot_at(args.get(4))?;
        if start > end {
            return Err(format!(
                "ERR Start slot number {start} is greater than end slot number {end}"
            ));
        }
        return Ok((start..end + 1, Order::BySlot));
    }
    if !args.get(2).eq_ignore_ascii_case(b"orderby") {
        return Err(errors::SYNTAX.to_owned());
    }
    if !args.get(3).eq_ignore_ascii_case(b"key-count") {
        return Err("ERR Unrecognized sort metric for ORDERBY.".to_owned());
    }
    let mut limit = LIMIT_DEFAULT;
    let mut order: fn(usize) -> Order = Order::MostKeys;
    let mut options = args.iter_from(4);
    while let Some(option) = options.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"asc" => order = Order::FewestKeys,
            b"desc" => order = Order::MostKeys,
            b"limit" => {
                let given = options.next().and_then(number::parse_u64);
                let given = given.filter(|given| (1..=u64::from(SLOT_COUNT)).contains(given));
                limit = given.ok_or("ERR Limit has to lie in between 1 and 16384")? as usize;
            }
            _ => return Err(errors::SYNTAX.to_owned()),
        }
    }
    Ok((0..SLOT_COUNT, order(limit)))
}

fn count_next_partition<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    mut census: Census,
    reply: &mut Reply<'_>,
) {
    let Some(next) = census.slots.get(census.counts.len()) else {
        return census.write(reply);
    };
    let partition = PartitionId::of(Slot(*next));
    ctx.scatter_to(
        &[ctx.core_id()],
        CoreQuery::CountSlotsOf(partition),
        Box::new(move |ctx, responses, reply| {
            let Some(CoreResponse::Counts(counts)) = responses.first() else {
                unreachable!("the query returns counts")
            };
            let counted = census.slots[census.counts.len()..]
                .iter()
                .take_while(|slot| PartitionId::of(Slot(**slot)) == partition)
                .map(|slot| counts[usize::from(slot % PARTITION_SLOTS)]);
            census.counts.extend(counted);
            count_next_partition(ctx, census, reply);
        }),
    );
}

impl Census {
    fn write(self, reply: &mut Reply<'_>) {
        let mut rows: Vec<(u16, u64)> = self.slots.into_iter().zip(self.counts).collect();
        match self.order {
            Order::BySlot => {}
            Order::MostKeys(limit) => {
                rows.sort_by_key(|(_, keys)| Reverse(*keys));
                rows.truncate(limit);
            }
            Order::FewestKeys(limit) => {
                rows.sort_by_key(|(_, keys)| *keys);
                rows.truncate(limit);
            }
        }
        reply.array(rows.len());
        for (slot, keys) in rows {
            reply.array(2);
            reply.integer(slot.into());
            reply.map(1);
            reply.bulk(b"key-count");
            reply.integer(keys as i64);
        }
    }
}
