//! `SENTINEL` in a replica set. Every member acts as a Sentinel and reports the Raft leader as the
//! primary.

use super::{Fields, UNKNOWN, common_fields, primary_fields, replica_fields, write_fields};
use crate::cluster::ClusterView;
use base::slot_map::CoreId;
use config::replica_set::topology;
use config::replica_set::topology::Address;
use replication::{Health, Member};
use wire::{Args, Reply};

/// One client's view.
pub(super) struct View<'a> {
    pub(super) status: &'a ClusterView,
    pub(super) name: &'a str,
    pub(super) is_tls: bool,
}

impl View<'_> {
    pub(super) fn answer(&self, args: Args<'_>, reply: &mut Reply<'_>) {
        let status = self.status;
        let is_named = args.len() > 2 && args.get(2) == self.name.as_bytes();
        let all_but =
            |id| topology::data_members(&status.members).filter(move |member| member.id != id);
        match (
            args.get(1).to_ascii_lowercase().as_slice(),
            topology::last_leader(status),
        ) {
            (b"myid", _) => reply.bulk(topology::node_id(status.id, CoreId(0)).as_bytes()),
            (b"get-master-addr-by-name", Some(leader)) if is_named && status.leader.is_some() => {
                let (host, port) = self.address(leader);
                reply.array(2);
                reply.bulk(host.as_bytes());
                reply.bulk_integer(port.into());
            }
            (b"get-master-addr-by-name", _) => reply.null_array(),
            (b"is-master-down-by-addr", _) => {
                reply.array(3);
                reply.integer(status.leader.is_none().into());
                reply.bulk(b"*");
                reply.integer(0);
            }
            (b"masters", leader) => write_list(leader.map(|leader| self.primary(leader)), reply),
            _ if !is_named => reply.error(UNKNOWN),
            (b"ckquorum", _) => match topology::voters(status) {
                (alive, voters) if alive > voters / 2 => {
                    reply.status(&format!(
                        "OK {alive} usable Sentinels. Quorum and failover authorization can be \
                         reached"
                    ));
                }
                (alive, voters) => reply.error(&format!(
                    "NOQUORUM {alive} usable Sentinels, which is not a majority of {voters}"
                )),
            },
            (b"sentinels", _) => write_list(
                all_but(status.id).map(|member| self.sentinel(member)),
                reply,
            ),
            (_, None) => reply.error("CLUSTERDOWN the replica set has no leader"),
            (b"master", Some(leader)) => write_fields(&self.primary(leader), reply),
            (_, Some(leader)) => write_list(
                all_but(leader.id).map(|member| self.replica(member, leader)),
                reply,
            ),
        }
    }

    fn primary(&self, leader: &Member) -> Fields {
        let others = topology::data_members(&self.status.members).count() - 1;
        let mut fields = primary_fields(
            self.name,
            &self.address(leader),
            &topology::node_id(leader.id, CoreId(0)),
            others,
        );
        set(&mut fields, "config-epoch", self.status.term);
        set(&mut fields, "num-other-sentinels", others);
        set(
            &mut fields,
            "quorum",
            topology::voters(self.status).1 / 2 + 1,
        );
        if self.status.leader.is_none() {
            set(&mut fields, "flags", "s_down,o_down,master,disconnected");
        }
        fields
    }

    fn replica(&self, member: &Member, leader: &Member) -> Fields {
        let (host, port) = self.address(member);
        let offset = self.status.applied_offset_of(member);
        let mut fields = replica_fields((&host, port), offset, &self.address(leader));
        set(
            &mut fields,
            "runid",
            topology::node_id(member.id, CoreId(0)),
        );
        set(
            &mut fields,
            "slave-priority",
            topology::sentinel_priority(member),
        );
        if member.health != Health::Alive {
            set(&mut fields, "flags", "s_down,slave,disconnected");
        }
        if member.health != Health::Alive || self.status.leader.is_none() {
            set(&mut fields, "master-link-status", "err");
        }
        fields
    }

    fn sentinel(&self, member: &Member) -> Fields {
        let (host, port) = self.address(member);
        let id = topology::node_id(member.id, CoreId(0));
        let mut fields = common_fields(id.clone(), (&host, port), &id, "sentinel");
        if member.health != Health::Alive {
            set(&mut fields, "flags", "s_down,sentinel,disconnected");
        }
        fields
    }

    fn address(&self, member: &Member) -> (String, u16) {
        let Address { host, port } = Address::of_member(member, self.is_tls);
        (host, port)
    }
}

fn set(fields: &mut Fields, name: &str, value: impl ToString) {
    fields
        .iter_mut()
        .find(|field| field.0 == name)
        .expect("the field exists")
        .1 = value.to_string();
}

fn write_list(servers: impl IntoIterator<Item = Fields>, reply: &mut Reply<'_>) {
    let servers = Vec::from_iter(servers);
    reply.array(servers.len());
    servers
        .iter()
        .for_each(|fields| write_fields(fields, reply));
}
