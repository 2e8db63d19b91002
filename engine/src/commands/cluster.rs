//! The `CLUSTER` commands. Each core appears as a node, so that cluster clients send keys directly
//! to their owner.
//!
//! A node's address is the host that the client connected to, with the per-core port. It is never
//! empty, since several clients cannot handle that. Slot assignment is fixed for the life of the
//! process.
//!
//! Only per-core ports report a cluster. Some clients auto-detect clusters, and on the main port
//! would then needlessly disable databases and cross-slot commands. In a replica set the main port
//! answers too, because that is how such clients find the leader.

mod layout;
mod scan;
mod slot_stats;

pub(super) use scan::clusterscan;

use crate::commands::{CommandContext, NO_CLUSTER, replica_set};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::net::connection::Modes;
use base::request::Request;
use base::slot_map::CoreId;
use layout::Layout;
use netio::Kernel;
use shards::{Slot, number};
use wire::Reply;
use wire::slot::SLOT_COUNT;

/// `CLUSTER` and its subcommands.
pub(super) fn cluster<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let name = args.get(1).to_ascii_lowercase();
    let member = ctx.shared().cluster_status().map(|status| status.id);
    if !ctx.sees_cluster() && member.is_none() {
        return reply.error(NO_CLUSTER);
    }
    match name.as_slice() {
        b"slots" => Layout::new(ctx).write_slots(&mut reply),
        b"shards" => Layout::new(ctx).write_shards(&mut reply),
        b"nodes" => {
            let layout = Layout::new(ctx);
            reply.verbatim(
                layout
                    .nodes()
                    .map(|node| layout.line(node) + "\n")
                    .collect::<String>()
                    .as_bytes(),
            );
        }
        b"info" => reply.verbatim(Layout::new(ctx).info().as_bytes()),
        b"myid" | b"myshardid" => reply.bulk(Layout::new(ctx).myself.as_bytes()),
        b"keyslot" => reply.integer(i64::from(Slot::of(args.get(2)).0)),
        b"slot-stats" => slot_stats::report(ctx, args, &mut reply),
        b"countkeysinslot" => match slot_at(args.get(2)) {
            Ok(slot) => {
                let owner = ctx.core_to_ask_about(slot);
                ctx.scatter_to(
                    &[owner],
                    CoreQuery::CountInSlot(slot),
                    Box::new(|_, responses, reply| reply.integer(super::sum_of(&responses) as i64)),
                );
            }
            Err(text) => reply.error(text),
        },
        b"getkeysinslot" => match (slot_at(args.get(2)), number::parse_u64(args.get(3))) {
            (Err(text), _) => reply.error(text),
            (_, None) => reply.error("ERR Invalid number of keys"),
            (Ok(slot), Some(count)) => ctx.query_slot_keys(
                slot,
                usize::try_from(count).unwrap_or(usize::MAX),
                |keys, reply| {
                    reply.array(keys.len());
                    keys.iter().for_each(|key| reply.bulk(key));
                },
            ),
        },
        b"links" => reply.array(0),
        b"count-failure-reports" | b"replicas" | b"slaves" => {
            let layout = Layout::new(ctx);
            match layout
                .nodes()
                .find(|node| node.id.as_bytes() == args.get(2))
                .map(|node| layout.replicas_of(node))
            {
                None => reply.error_bytes(&[b"ERR Unknown node ", args.get(2)].concat()),
                Some(_) if name == b"count-failure-reports" => reply.integer(0),
                Some(replicas) => {
                    reply.array(replicas.len());
                    replicas
                        .iter()
                        .for_each(|replica| reply.bulk(layout.line(replica).as_bytes()));
                }
            }
        }
        b"failover" if member.is_some() && args.len() == 2 => {
            replica_set::failover(ctx, member.map(|id| id.to_string()), &mut reply)
        }
        _ if member.is_some() => {
            reply.error("ERR use the REPLICASET commands to change a replica set")
        }
        _ => reply.error(
            "ERR the cluster topology cannot be changed: its nodes are the cores of one server",
        ),
    }
}

fn slot_at(text: &[u8]) -> Result<Slot, &'static str> {
    let number = number::parse_i64(text).ok_or("ERR Invalid or out of range slot")?;
    u16::try_from(number)
        .ok()
        .filter(|slot| *slot < SLOT_COUNT)
        .map(Slot)
        .ok_or("ERR Invalid or out of range slot")
}

impl<K: Kernel> CommandContext<'_, K> {
    fn query_slot_keys(
        &mut self,
        slot: Slot,
        count_max: usize,
        then: fn(Vec<Vec<u8>>, &mut Reply<'_>),
    ) {
        let owner = self.core_to_ask_about(slot);
        self.scatter_to(
            &[owner],
            CoreQuery::KeysInSlot { slot, count_max },
            Box::new(
                move |_, responses, reply| match responses.into_iter().next() {
                    Some(CoreResponse::Keys(keys)) => then(keys, reply),
                    _ => unreachable!("the query returns keys"),
                },
            ),
        );
    }

    /// Whether the client connected to a per-core port, and therefore sees a cluster.
    pub(super) fn sees_cluster(&mut self) -> bool {
        self.connection()
            .is_some_and(|conn| conn.modes.has(Modes::CLUSTER_PORT))
    }

    /// The core that the client's port stands for. `None` if it stands for the whole server.
    pub(super) fn node(&mut self) -> Option<CoreId> {
        let is_node = self.sees_cluster() && self.slot_map().core_count() > 1;
        is_node.then(|| self.core_id())
    }

    /// A node knows only its own keys.
    fn core_to_ask_about(&mut self, slot: Slot) -> CoreId {
        self.node().unwrap_or_else(|| self.slot_map().core_of(slot))
    }

    /// The CPU number of `core`, for display.
    pub(super) fn cpu_of(&self, core: CoreId) -> usize {
        self.settings()
            .cpus
            .get(usize::from(core.0))
            .copied()
            .unwrap_or(0)
    }
}
