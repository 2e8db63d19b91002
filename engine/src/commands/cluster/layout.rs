//! The Redis Cluster view of a server or cluster: each leader's cores are primaries, and the other
//! members' cores are replicas.

use crate::cluster::ClusterView;
use crate::commands::CommandContext;
use config::replica_set::topology;
use config::replica_set::topology::Address;
use netio::Kernel;
use replication::{GroupId, Health, Topology};
use shards::key::PARTITION_COUNT;
use shards::{PartitionId, Slot};
use std::ops::Range;
use wire::Reply;
use wire::slot::SLOT_COUNT;

pub(super) const PARTITION_SLOTS: u16 = SLOT_COUNT / PARTITION_COUNT;

/// One core of one server.
#[derive(PartialEq)]
pub(super) struct Node {
    pub(super) id: String,
    address: Address,
    group: GroupId,
    /// The core serves those of these slots that its group owns.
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
    /// By partition. Empty if there is only the first group.
    owners: Vec<GroupId>,
}

impl Layout {
    pub(super) fn new<K: Kernel>(ctx: &mut CommandContext<'_, K>) -> Layout {
        if let Some(status) = ctx.shared().cluster_status() {
            let view = ctx.shared().groups.view();
            let owners = view
                .as_ref()
                .map(|view| view.map.owners.clone())
                .unwrap_or_default();
            let mut layout = Layout {
                myself: topology::node_id(status.id, ctx.core_id()),
                owners,
                ..Layout::default()
            };
            for group in view.map_or(vec![GroupId::FIRST], |view| {
                view.map.groups.iter().map(|group| group.id).collect()
            }) {
                layout.add_group(group, &ctx.shared().group_topology(group), &status);
            }
            return layout;
        }
        let ids = ctx.shared().node_ids.clone();
        let map = ctx.slot_map();
        let myself = ids[usize::from(ctx.core_id().0)].clone();
        let primaries = map.cores().zip(ids).map(|(core, id)| {
            let (host, port) = ctx.node_address(core);
            let address = Address { host, port };
            let epoch = u64::from(core.0) + 1;
            Node {
                id,
                address,
                group: GroupId::FIRST,
                slots: map.slots_of(core),
                is_up: true,
                offset: 0,
                epoch,
            }
        });
        Layout {
            myself,
            primaries: primaries.collect(),
            ..Layout::default()
        }
    }

    fn add_group(&mut self, group: GroupId, status: &Topology, own: &ClusterView) {
        let Some(leader) = status.last_leader() else {
            return;
        };
        for member in topology::data_members(&status.members) {
            let map = topology::slot_map(member);
            let is_leader = member.id == leader.id;
            let nodes = if is_leader {
                &mut self.primaries
            } else {
                &mut self.replicas
            };
            nodes.extend(map.cores().map(|core| Node {
                id: topology::node_id(member.id, core),
                address: Address::of_core(member, core),
                group,
                slots: map.slots_of(core),
                is_up: if is_leader {
                    status.is_available
                } else {
                    member.health == Health::Alive
                },
                offset: own.applied_offset_of(member),
                epoch: status.term,
            }));
        }
    }

    fn serves(&self, node: &Node, slot: u16) -> bool {
        node.slots.contains(&slot)
            && self
                .owners
                .get(usize::from(PartitionId::of(Slot(slot)).0))
                .is_none_or(|owner| *owner == node.group)
    }

    /// The slots from `slot` on that this node serves without a gap, or else the error that
    /// redirects the client.
    pub(super) fn own_slots_from(&self, slot: Slot) -> Result<Range<u16>, String> {
        let mut primaries = self.primaries.iter();
        let Some(owner) = primaries.find(|node| self.serves(node, slot.0)) else {
            return Err("CLUSTERDOWN Hash slot not served".to_owned());
        };
        if owner.id != self.myself {
            let Address { host, port } = &owner.address;
            return Err(format!("MOVED {} {host}:{port}", slot.0));
        }
        let end = (slot.0..SLOT_COUNT).find(|next| !self.serves(owner, *next));
        Ok(slot.0..end.unwrap_or(SLOT_COUNT))
    }

    /// Those of `slots` that this node holds, as a primary or as a replica.
    pub(super) fn held_among(&self, slots: Range<u16>) -> Vec<u16> {
        let own = self.nodes().find(|node| node.id == self.myself);
        let is_held = |slot: &u16| own.is_some_and(|node| self.serves(node, *slot));
        slots.filter(is_held).collect()
    }

    /// The slot ranges that a node serves.
    fn ranges(&self, node: &Node) -> Vec<Range<u16>> {
        runs(node.slots.clone(), |slot| {
            self.serves(node, slot).then_some(())
        })
        .into_iter()
        .map(|(slots, ())| slots)
        .collect()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.primaries.iter().chain(&self.replicas)
    }

    /// A replica has only one primary in this protocol. If core counts differ, it is the owner of
    /// the replica's first slot.
    fn primary_of(&self, node: &Node) -> Option<&Node> {
        self.primaries.iter().find(|primary| {
            primary.group == node.group
                && primary.slots.contains(&node.slots.start)
                && primary.id != node.id
        })
    }

    pub(super) fn replicas_of(&self, node: &Node) -> Vec<&Node> {
        let in_group = self
            .replicas
            .iter()
            .filter(|replica| replica.group == node.group);
        in_group
            .filter(|replica| {
                self.primary_of(replica)
                    .is_some_and(|primary| primary.id == node.id)
            })
            .collect()
    }

    /// `CLUSTER SLOTS`. Ranges are split wherever any server has a boundary between cores.
    pub(super) fn write_slots(&self, reply: &mut Reply<'_>) {
        let listed = || {
            self.primaries
                .iter()
                .chain(self.replicas.iter().filter(|replica| replica.is_up))
        };
        let owners = |slot| {
            Some(
                listed()
                    .filter(|node| self.serves(node, slot))
                    .collect::<Vec<_>>(),
            )
            .filter(|nodes| !nodes.is_empty())
        };
        let ranges = runs(0..SLOT_COUNT, owners);
        reply.array(ranges.len());
        for (Range { start, end }, owners) in ranges {
            reply.array(2 + owners.len());
            reply.integer(i64::from(start));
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
            let ranges = self.ranges(primary);
            reply.array(2 * ranges.len());
            ranges
                .iter()
                .flat_map(|slots| [slots.start, slots.end - 1])
                .for_each(|slot| reply.integer(slot.into()));
            reply.bulk(b"nodes");
            reply.array(1 + replicas.len());
            write_shard_node(primary, "master", reply);
            replicas
                .iter()
                .for_each(|replica| write_shard_node(replica, "replica", reply));
        }
    }

    /// A line of `CLUSTER NODES`. There is no cluster bus, so its port is 0.
    pub(super) fn line(&self, node: &Node) -> String {
        let Node {
            id,
            address: Address { host, port },
            epoch,
            ..
        } = node;
        let myself = if *id == self.myself { "myself," } else { "" };
        let (fail, link) = if node.is_up {
            ("", "connected")
        } else {
            (",fail", "disconnected")
        };
        match self.primary_of(node) {
            Some(primary) => format!(
                "{id} {host}:{port}@0 {myself}slave{fail} {} 0 0 {epoch} {link}",
                primary.id
            ),
            None => {
                let line =
                    format!("{id} {host}:{port}@0 {myself}master{fail} - 0 0 {epoch} {link}");
                self.ranges(node).iter().fold(line, |line, slots| {
                    format!("{line} {}-{}", slots.start, slots.end - 1)
                })
            }
        }
    }

    /// `CLUSTER INFO`
    pub(super) fn info(&self) -> String {
        let count = |node: &Node| self.ranges(node).iter().map(Range::len).sum::<usize>();
        let assigned: usize = self.primaries.iter().map(count).sum();
        let ok: usize = self
            .primaries
            .iter()
            .filter(|node| node.is_up)
            .map(count)
            .sum();
        // As with `cluster-require-full-coverage no`: some clients would otherwise not use the
        // remaining groups.
        let state = if ok > 0 { "ok" } else { "fail" };
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\n\
             cluster_slots_ok:{ok}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\n\
             cluster_current_epoch:{}\r\n\
             cluster_my_epoch:{}\r\ncluster_stats_messages_sent:0\r\n\
             cluster_stats_messages_received:0\r\n\
             total_cluster_links_buffer_limit_exceeded:0\r\n",
            assigned - ok,
            self.nodes().count(),
            self.primaries.iter().filter(|node| count(node) > 0).count(),
            self.nodes().map(|node| node.epoch).max().unwrap_or(0),
            self.nodes()
                .find(|node| node.id == self.myself)
                .map_or(0, |node| node.epoch),
        )
    }
}

/// Splits whole partitions into the longest ranges with one value, and omits those without any.
fn runs<T: PartialEq>(
    slots: Range<u16>,
    value_at: impl Fn(u16) -> Option<T>,
) -> Vec<(Range<u16>, T)> {
    let mut runs: Vec<(Range<u16>, T)> = Vec::new();
    for (start, value) in slots
        .step_by(PARTITION_SLOTS.into())
        .filter_map(|start| Some((start, value_at(start)?)))
    {
        match runs.last_mut() {
            Some((run, previous)) if run.end == start && *previous == value => {
                run.end += PARTITION_SLOTS
            }
            _ => runs.push((start..start + PARTITION_SLOTS, value)),
        }
    }
    runs
}

fn write_shard_node(node: &Node, role: &str, reply: &mut Reply<'_>) {
    reply.map(7);
    reply.bulk(b"id");
    reply.bulk(node.id.as_bytes());
    reply.bulk(b"port");
    reply.integer(i64::from(node.address.port));
    for text in [
        "ip",
        &node.address.host,
        "endpoint",
        &node.address.host,
        "role",
        role,
        "replication-offset",
    ] {
        reply.bulk(text.as_bytes());
    }
    reply.integer(node.offset as i64);
    reply.bulk(b"health");
    reply.bulk(if node.is_up { b"online" } else { b"fail" });
}
