//! `SENTINEL` discovery, for clients that locate the primary through a Sentinel.
//!
//! A standalone server reports itself at the address that the client connected to. It does no monitoring, voting or failover.

mod replica_set;

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::mesh::slot_map::CoreId;
use crate::psync::primary::{PrimaryStatus, ReplicaStatus, Stage};
use crate::txn::locks::Request;
use netio::Kernel;
use shards::command::Resolved;
use shards::wire::Reply;

const UNKNOWN: &str = "ERR No such master with that name";

/// One server's fields and values.
type Facts = Vec<(&'static str, String)>;

/// `SENTINEL` and its subcommands.
pub(super) fn sentinel<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let is_tls = ctx.is_tls();
    let settings = ctx.settings();
    if settings.sentinel_master_name.is_empty() {
        // Some clients take whoever answers this for a Sentinel, and nothing else: StackExchange.Redis asks every server.
        return Resolved::UnknownCommand.refuse(args, &mut reply);
    }
    if let Some(status) = ctx.shared().cluster_status() {
        return replica_set::View { status: &status, name: &settings.sentinel_master_name, is_tls }.answer(args, &mut reply);
    }
    let is_ours = args.len() > 2 && args.get(2) == settings.sentinel_master_name.as_bytes();
    match args.get(1).to_ascii_lowercase().as_slice() {
        b"myid" => reply.bulk(ctx.shared().run_id.as_bytes()),
        b"get-master-addr-by-name" if !is_ours => reply.null_array(),
        b"get-master-addr-by-name" => {
            let (host, port) = ctx.leader_address();
            reply.array(2);
            reply.bulk(host.as_bytes());
            reply.bulk_integer(port.into());
        }
        // Whoever asks for a vote gets none.
        b"is-master-down-by-addr" => {
            reply.array(3);
            reply.integer(0);
            reply.bulk(b"*");
            reply.integer(0);
        }
        b"masters" => ctx.tell_standing(|leader, _, reply| {
            reply.array(1);
            write_facts(&leader, reply);
        }),
        _ if !is_ours => reply.error(UNKNOWN),
        b"ckquorum" => reply.status("OK 1 usable Sentinels. Quorum and failover authorization can be reached"),
        b"sentinels" => reply.array(0),
        b"master" => ctx.tell_standing(|leader, _, reply| write_facts(&leader, reply)),
        _ => ctx.tell_standing(|_, replicas, reply| {
            reply.array(replicas.len());
            replicas.iter().for_each(|replica| write_facts(replica, reply));
        }),
    }
}

fn write_facts(facts: &Facts, reply: &mut Reply<'_>) {
    reply.map(facts.len());
    for (name, value) in facts {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

impl<K: Kernel> CommandContext<'_, K> {
    /// Asks how replication stands, and lets `tell` answer with it: this server, and its replicas.
    fn tell_standing(&mut self, tell: fn(Facts, Vec<Facts>, &mut Reply<'_>)) {
        let (address, own) = (self.leader_address(), self.dialled_address());
        let is_led = self.settings().origin.is_some();
        let (name, run_id) = (self.settings().sentinel_master_name.clone(), self.shared().run_id.clone());
        self.scatter_to(
            &[CoreId(0)],
            ShardQuery::Standing,
            Box::new(move |_, findings, reply| {
                let Some(ShardResponse::Standing(Some(standing))) = findings.into_iter().next() else { unreachable!("core 0 knows") };
                let PrimaryStatus { followers, .. } = *standing;
                let online: Vec<&ReplicaStatus> = followers.iter().filter(|follower| follower.stage == Stage::Online).collect();
                let mut replicas: Vec<Facts> = Vec::new();
                if is_led {
                    replicas.push(replica_facts((&own.0, own.1), 0, &address));
                }
                replicas.extend(online.iter().map(|follower| replica_facts((&follower.address, follower.port), follower.acked, &address)));
                let run_id = if is_led { "" } else { &run_id };
                tell(leader_facts(&name, &address, run_id, replicas.len()), replicas, reply);
            }),
        );
    }

    /// Where clients write: at the server that this one follows, if it does.
    fn leader_address(&mut self) -> (String, u16) {
        let origin = self.settings().origin.clone();
        origin.map_or_else(|| self.dialled_address(), |origin| (origin.host, origin.port))
    }

    /// Where this connection's client, or another on its machine, reaches the server.
    fn dialled_address(&mut self) -> (String, u16) {
        let (host, _) = self.node_address(CoreId(0));
        (host, self.main_port().unwrap_or(self.settings().port))
    }
}

/// What every server is told with, whatever it is.
fn common_facts(name: String, (host, port): (&str, u16), run_id: &str, role: &str) -> Facts {
    vec![
        ("name", name),
        ("ip", host.to_owned()),
        ("port", port.to_string()),
        ("runid", run_id.to_owned()),
        ("flags", role.to_owned()),
        ("link-pending-commands", "0".into()),
        ("link-refcount", "1".into()),
        ("last-ping-sent", "0".into()),
        ("last-ok-ping-reply", "0".into()),
        ("last-ping-reply", "0".into()),
        ("down-after-milliseconds", "30000".into()),
        ("info-refresh", "0".into()),
        ("role-reported", role.to_owned()),
        ("role-reported-time", "0".into()),
    ]
}

fn leader_facts(name: &str, (host, port): &(String, u16), run_id: &str, replicas: usize) -> Facts {
    let mut facts = common_facts(name.to_owned(), (host, *port), run_id, "master");
    facts.extend([
        ("config-epoch", "0".into()),
        ("num-slaves", replicas.to_string()),
        ("num-other-sentinels", "0".into()),
        ("quorum", "1".into()),
        ("failover-timeout", "180000".into()),
        ("parallel-syncs", "1".into()),
    ]);
    facts
}

fn replica_facts((host, port): (&str, u16), offset: u64, (master_host, master_port): &(String, u16)) -> Facts {
    let mut facts = common_facts(format!("{host}:{port}"), (host, port), "", "slave");
    facts.extend([
        ("master-link-down-time", "0".into()),
        ("master-link-status", "ok".into()),
        ("master-host", master_host.clone()),
        ("master-port", master_port.to_string()),
        ("slave-priority", "100".into()),
        ("slave-repl-offset", offset.to_string()),
        ("replica-announced", "1".into()),
    ]);
    facts
}
