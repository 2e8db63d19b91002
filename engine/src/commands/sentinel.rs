//! `SENTINEL` discovery, for clients that locate the primary through a Sentinel.
//!
//! A standalone server reports itself at the address that the client connected to. It does no
//! monitoring, voting or failover.

mod replica_set;

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::psync::primary::{PrimaryStatus, ReplicaStatus, Stage};
use base::request::Request;
use base::slot_map::CoreId;
use netio::Kernel;
use shards::command::Resolved;
use wire::Reply;

const UNKNOWN: &str = "ERR No such master with that name";

/// One server's fields and values.
type Fields = Vec<(&'static str, String)>;

/// `SENTINEL` and its subcommands.
pub(super) fn sentinel<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let is_tls = ctx.is_tls();
    let settings = ctx.settings();
    if settings.sentinel_master_name.is_empty() {
        // Some clients treat any server that answers this as a Sentinel only. StackExchange.Redis
        // probes every server.
        return Resolved::UnknownCommand.refuse(args, &mut reply);
    }
    if let Some(status) = ctx.shared().cluster_status() {
        return replica_set::View {
            status: &status,
            name: &settings.sentinel_master_name,
            is_tls,
        }
        .answer(args, &mut reply);
    }
    let is_ours = args.len() > 2 && args.get(2) == settings.sentinel_master_name.as_bytes();
    match args.get(1).to_ascii_lowercase().as_slice() {
        b"myid" => reply.bulk(ctx.shared().run_id.as_bytes()),
        b"get-master-addr-by-name" if !is_ours => reply.null_array(),
        b"get-master-addr-by-name" => {
            let (host, port) = ctx.primary_address();
            reply.array(2);
            reply.bulk(host.as_bytes());
            reply.bulk_integer(port.into());
        }
        // Never votes for a failover.
        b"is-master-down-by-addr" => {
            reply.array(3);
            reply.integer(0);
            reply.bulk(b"*");
            reply.integer(0);
        }
        b"masters" => ctx.with_replication_status(|leader, _, reply| {
            reply.array(1);
            write_fields(&leader, reply);
        }),
        _ if !is_ours => reply.error(UNKNOWN),
        b"ckquorum" => {
            reply.status("OK 1 usable Sentinels. Quorum and failover authorization can be reached")
        }
        b"sentinels" => reply.array(0),
        b"master" => ctx.with_replication_status(|leader, _, reply| write_fields(&leader, reply)),
        _ => ctx.with_replication_status(|_, replicas, reply| {
            reply.array(replicas.len());
            replicas
                .iter()
                .for_each(|replica| write_fields(replica, reply));
        }),
    }
}

fn write_fields(fields: &Fields, reply: &mut Reply<'_>) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

impl<K: Kernel> CommandContext<'_, K> {
    /// Fetches the replication status, then calls `respond` with the fields of the primary and its
    /// replicas.
    fn with_replication_status(&mut self, respond: fn(Fields, Vec<Fields>, &mut Reply<'_>)) {
        let address = self.primary_address();
        let own = self.own_address();
        let is_replica = self.settings().origin.is_some();
        let name = self.settings().sentinel_master_name.clone();
        let run_id = self.shared().run_id.clone();
        self.scatter_to(
            &[CoreId(0)],
            CoreQuery::ReplicationStatus,
            Box::new(move |_, responses, reply| {
                let Some(CoreResponse::ReplicationStatus(Some(status))) =
                    responses.into_iter().next()
                else {
                    unreachable!("core 0 has it")
                };
                let PrimaryStatus { followers, .. } = *status;
                let online: Vec<&ReplicaStatus> = followers
                    .iter()
                    .filter(|follower| follower.stage == Stage::Online)
                    .collect();
                let mut replicas: Vec<Fields> = Vec::new();
                if is_replica {
                    replicas.push(replica_fields((&own.0, own.1), 0, &address));
                }
                replicas.extend(online.iter().map(|follower| {
                    replica_fields((&follower.address, follower.port), follower.acked, &address)
                }));
                let run_id = if is_replica { "" } else { &run_id };
                respond(
                    primary_fields(&name, &address, run_id, replicas.len()),
                    replicas,
                    reply,
                );
            }),
        );
    }

    /// The address for writes: the primary's if this server is a replica, otherwise its own.
    fn primary_address(&mut self) -> (String, u16) {
        let origin = self.settings().origin.clone();
        origin.map_or_else(|| self.own_address(), |origin| (origin.host, origin.port))
    }

    /// The address at which this client, or another on the same host, reaches the server.
    fn own_address(&mut self) -> (String, u16) {
        let (host, _) = self.node_address(CoreId(0));
        (host, self.main_port().unwrap_or(self.settings().port))
    }
}

/// The fields common to primaries, replicas and Sentinels.
fn common_fields(name: String, (host, port): (&str, u16), run_id: &str, role: &str) -> Fields {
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

fn primary_fields(
    name: &str,
    (host, port): &(String, u16),
    run_id: &str,
    replicas: usize,
) -> Fields {
    let mut fields = common_fields(name.to_owned(), (host, *port), run_id, "master");
    fields.extend([
        ("config-epoch", "0".into()),
        ("num-slaves", replicas.to_string()),
        ("num-other-sentinels", "0".into()),
        ("quorum", "1".into()),
        ("failover-timeout", "180000".into()),
        ("parallel-syncs", "1".into()),
    ]);
    fields
}

fn replica_fields(
    (host, port): (&str, u16),
    offset: u64,
    (master_host, master_port): &(String, u16),
) -> Fields {
    let mut fields = common_fields(format!("{host}:{port}"), (host, port), "", "slave");
    fields.extend([
        ("master-link-down-time", "0".into()),
        ("master-link-status", "ok".into()),
        ("master-host", master_host.clone()),
        ("master-port", master_port.to_string()),
        ("slave-priority", "100".into()),
        ("slave-repl-offset", offset.to_string()),
        ("replica-announced", "1".into()),
    ]);
    fields
}
