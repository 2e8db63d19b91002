//! The Redis Cluster view of a server or replica set: the leader's cores are primaries, and the other members' cores are replicas.

use crate::cluster::topology::{self, Address};
use crate::commands::CommandContext;
use netio::Kernel;
use replication::{Health, Status};
use shards::slot::SLOT_COUNT;
use shards::wire::Reply;
use std::collections::BTreeSet;
use std::ops::Range;

/// One core of one server.
pub(super) struct Node {
    pub(super) id: String,
    address: Address,
    slots: Range<u16>,
    is_up: bool,
    offset: u64,
    epoch: u64,
}

#[derive(Default)]
pub(super) struct Layout {
    /// The ID of the core that answers.
    pub(super) myself: String,
    primaries: Vec<Node>,
    replicas: Vec<Node>,
}

impl Layout {
    pub(super) fn new<K: Kernel>(ctx: &mut CommandContext<'_, K>) -> Layout {
        if let Some(status) = ctx.shared().cluster_status() {
            return Layout { myself: topology::node_id(status.id, ctx.core_id()), ..Layout::of_replica_set(&status) };
        }
        let (ids, map) = (ctx.shared().node_ids.clone(), ctx.slot_map());
        let myself = ids[usize::from(ctx.core_id().0)].clone();
        let primaries = map.cores().zip(ids).map(|(core, id)| {
            let (host, port) = ctx.node_address(core);
            Node { id, address: Address { host, port }, slots: map.slots_of(core), is_up: true, offset: 0, epoch: u64::from(core.0) + 1 }
        });
        Layout { myself, primaries: primaries.collect(), replicas: Vec::new() }
    }

    fn of_replica_set(status: &Status) -> Layout {
        let mut layout = Layout::default();
        let Some(leader) = topology::last_leader(status) else { return layout };
        for member in &status.members {
            let (map, is_leader) = (topology::slot_map(member), member.id == leader.id);
            let nodes = if is_leader { &mut layout.primaries } else { &mut layout.replicas };
            nodes.extend(map.cores().map(|core| Node {
                id: topology::node_id(member.id, core),
                address: Address::of_core(member, core),
                slots: map.slots_of(core),
                is_up: if is_leader { status.leader.is_some() } else { member.health == Health::Alive },
                offset: member.applied_index,
                epoch: status.term,
            }));
        }
        layout
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.primaries.iter().chain(&self.replicas)
    }

    /// A replica has only one primary in this protocol. If core counts differ, it is the owner of the replica's first slot.
    fn primary_of(&self, node: &Node) -> Option<&Node> {
        self.primaries.iter().find(|primary| primary.id != node.id && primary.slots.contains(&node.slots.start))
    }

    pub(super) fn replicas_of(&self, node: &Node) -> Vec<&Node> {
        self.replicas.iter().filter(|replica| self.primary_of(replica).is_some_and(|primary| primary.id == node.id)).collect()
    }

    /// `CLUSTER SLOTS`. Ranges are split wherever any server has a boundary between cores.
    pub(super) fn write_slots(&self, reply: &mut Reply<'_>) {
        let listed = || self.primaries.iter().chain(self.replicas.iter().filter(|replica| replica.is_up));
        let ends: BTreeSet<u16> = listed().map(|node| node.slots.end).collect();
        reply.array(ends.len());
        for (start, end) in [&0].into_iter().chain(&ends).zip(&ends) {
            let owners: Vec<&Node> = listed().filter(|node| node.slots.contains(start)).collect();
            reply.array(2 + owners.len());
            reply.integer(i64::from(*start));
            reply.integer(i64::from(end - 1));
            for node in owners {
                reply.array(4);
                reply.bulk(node.address.host.as_bytes());
                reply.integer(i64::from(node.address.port));
                reply.bulk(node.id.as_bytes());
                reply.map(0);
            }
        }
    }

    /// `CLUSTER SHARDS`
    pub(super) fn write_shards(&self, reply: &mut Reply<'_>) {
        reply.array(self.primaries.len());
        for primary in &self.primaries {
            let replicas = self.replicas_of(primary);
            reply.map(2);
            reply.bulk(b"slots");
            reply.array(2);
            reply.integer(i64::from(primary.slots.start));
            reply.integer(i64::from(primary.slots.end - 1));
            reply.bulk(b"nodes");
            reply.array(1 + replicas.len());
            write_shard_node(primary, "master", reply);
            replicas.iter().for_each(|replica| write_shard_node(replica, "replica", reply));
        }
    }

    /// A line of `CLUSTER NODES`. There is no cluster bus, so its port is 0.
    pub(super) fn line(&self, node: &Node) -> String {
        let Node { id, address: Address { host, port }, slots, epoch, .. } = node;
        let myself = if *id == self.myself { "myself," } else { "" };
        let (fail, link) = if node.is_up { ("", "connected") } else { (",fail", "disconnected") };
        match self.primary_of(node) {
            Some(primary) => format!("{id} {host}:{port}@0 {myself}slave{fail} {} 0 0 {epoch} {link}", primary.id),
            None => format!("{id} {host}:{port}@0 {myself}master{fail} - 0 0 {epoch} {link} {}-{}", slots.start, slots.end - 1),
        }
    }

    /// `CLUSTER INFO`
    pub(super) fn info(&self) -> String {
        let assigned = if self.primaries.is_empty() { 0 } else { SLOT_COUNT };
        let (state, ok) = if self.primaries.iter().any(|node| node.is_up) { ("ok", assigned) } else { ("fail", 0) };
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\ncluster_slots_ok:{ok}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\ncluster_current_epoch:{}\r\n\
             cluster_my_epoch:{}\r\ncluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
             total_cluster_links_buffer_limit_exceeded:0\r\n",
            assigned - ok,
            self.nodes().count(),
            self.primaries.len(),
            self.nodes().map(|node| node.epoch).max().unwrap_or(0),
            self.nodes().find(|node| node.id == self.myself).map_or(0, |node| node.epoch),
        )
    }
}

fn write_shard_node(node: &Node, role: &str, reply: &mut Reply<'_>) {
    reply.map(7);
    reply.bulk(b"id");
    reply.bulk(node.id.as_bytes());
    reply.bulk(b"port");
    reply.integer(i64::from(node.address.port));
    for text in ["ip", &node.address.host, "endpoint", &node.address.host, "role", role, "replication-offset"] {
        reply.bulk(text.as_bytes());
    }
    reply.integer(node.offset as i64);
    reply.bulk(b"health");
    reply.bulk(if node.is_up { b"online" } else { b"fail" });
}
