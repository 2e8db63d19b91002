//! Runs three replication groups for SQL clients that live in another process.
//!
//! The SQL server has its own Cargo workspace, and linking it with the simulator would make one of
//! them build the other. So its tests control this cluster through a pipe. Time passes here only
//! when they ask for it, which keeps a run deterministic.
//!
//! Every message is a RESP array of strings.
//!
//! | Request | Effect | Reply |
//! | --- | --- | --- |
//! | `START seed durability store...` | Gives the stores to the groups in turn | Empty |
//! | `SEND id process store request` | Sends a request to a leader of the store's group | |
//! | `CANCEL id` | Closes that request's connection | |
//! | `FAULT kind store` | `DEPOSE` its leader, `MOVE` it, or `ANY` fault on any node | |
//! | `RUN ms` | Lets time pass | `id outcome reply` for each request that has ended |
//! | `FINISH` | Compares the digests | Unfinished rows, elections, crashes, completed moves |
//!
//! A fault ends by itself. A client keeps its connections until they fail, so it goes on sending to
//! a leader that has been cut off.

use super::{Cluster, Mix, Process, run_cluster};
use crate::Client;
use crate::replica_set::{MS, Report};
use config::gateway_socket::GatewaySocket;
use engine::moves::Step;
use engine::shared_state::SharedState;
use shards::stores::KeyRange;
use shards::{PartitionId, Slot};
use std::collections::BTreeMap;
use std::io::{BufRead, Write};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use wire::{Value, put_request};

const GROUPS: u16 = 3;
const NODES_PER_GROUP: usize = 3;
/// From too short for an election to longer than a SQL process waits before it resolves a commit.
const FAULT_MS: RangeInclusive<u64> = 100..=1200;
/// One fault in this many lasts until undecided commits are aborted and leases expire.
const LONG_FAULT_ONE_IN: u32 = 12;
const LONG_FAULT_MS: RangeInclusive<u64> = 5000..=12_000;
/// The rows of decisions, prepared transactions and staged parts.
const UNFINISHED_PREFIXES: [&[u8]; 3] = [b"o", b"p", b"s"];

type Message = Vec<Vec<u8>>;
/// A SQL process and a store.
type Link = (Vec<u8>, Vec<u8>);

struct Connection {
    client: Client,
    node: usize,
    /// Identifies the run of that node.
    process: Weak<SharedState>,
    /// The replies to the handshake that have yet to arrive.
    greetings_due: usize,
    received: Vec<u8>,
}

struct Host<'a> {
    cluster: &'a mut Cluster,
    gateway: GatewaySocket,
    idle: BTreeMap<Link, Vec<Connection>>,
    /// By request ID.
    busy: BTreeMap<u64, (Link, Connection)>,
    /// The next reply to `RUN`.
    ended: Message,
    heals_at_ns: Option<u64>,
}

/// Serves one run. An error describes the violation and the faults before it.
pub fn serve_sql(input: &mut impl BufRead, output: &mut impl Write) -> Result<(), String> {
    let start = read_message(input)?.ok_or("no START")?;
    let [_, seed, durability, stores @ ..] = &start[..] else {
        return Err("START needs a seed and a durability level".into());
    };
    run_cluster(number(seed)?, "SQL", &mut Report::default(), |cluster| {
        let mut host = Host::start(cluster, durability, stores)?;
        write_message(output, &[])?;
        while let Some(request) = read_message(input)? {
            if let Some(reply) = host.execute(&request)? {
                write_message(output, &reply)?;
            }
        }
        Ok(())
    })
}

impl<'a> Host<'a> {
    fn start(
        cluster: &'a mut Cluster,
        durability: &[u8],
        stores: &[Vec<u8>],
    ) -> Result<Host<'a>, String> {
        let gateway = GatewaySocket::new();
        let durability = String::from_utf8_lossy(durability).into_owned();
        let settings = &mut cluster.world.settings;
        *settings = settings
            .changed(&[("durability".into(), durability)])
            .expect("the durability level is valid");
        settings.door = Some(gateway.clone());
        for _ in 0..GROUPS {
            cluster.add_group(NODES_PER_GROUP, Mix::Idle)?;
        }
        for (store, group) in stores.iter().zip((0..GROUPS).cycle()) {
            cluster.complete_move(group, &[partition_of(store)])?;
        }
        cluster.partitions = stores.iter().map(|store| partition_of(store)).collect();
        Ok(Host {
            cluster,
            gateway,
            idle: BTreeMap::new(),
            busy: BTreeMap::new(),
            ended: Vec::new(),
            heals_at_ns: None,
        })
    }

    fn execute(&mut self, request: &Message) -> Result<Option<Message>, String> {
        match Vec::from_iter(request.iter().map(Vec::as_slice))[..] {
            [b"SEND", id, process, store, bytes] => {
                self.send(number(id)?, (process.into(), store.into()), bytes)
            }
            [b"CANCEL", id] => {
                if let Some((_, connection)) = self.busy.remove(&number(id)?) {
                    self.close(connection);
                }
            }
            [b"FAULT", kind, store] => self.inject(kind, store)?,
            [b"RUN", duration_ms] => return self.run(number(duration_ms)? * MS).map(Some),
            [b"FINISH"] => return self.finish().map(Some),
            _ => return Err(format!("unknown request {request:?}")),
        }
        Ok(None)
    }

    fn send(&mut self, id: u64, link: Link, request: &[u8]) {
        let Some(mut connection) = self.reuse(&link).or_else(|| self.connect(&link.1)) else {
            return self.end(id, "UNSENT", Vec::new());
        };
        connection.client.send_bytes(request);
        self.schedule(connection.node);
        self.busy.insert(id, (link, connection));
    }

    fn reuse(&mut self, link: &Link) -> Option<Connection> {
        let idle = self.idle.get_mut(link)?;
        std::iter::from_fn(|| idle.pop()).find(Connection::is_open)
    }

    /// Connects to any node of the store's group that takes itself for the leader.
    fn connect(&mut self, store: &[u8]) -> Option<Connection> {
        let cluster = &mut *self.cluster;
        let partition = partition_of(store);
        let choice = cluster.world.rng.bits() as usize;
        let leaders = Vec::from_iter(cluster.processes().filter(|(_, process)| {
            let serves = process.cores().any(|core| core.serves_partition(partition));
            serves && process.shared.replica_set.is_leading()
        }));
        let (node, process) = leaders[choice.checked_rem(leaders.len())?];
        let machine = &process.machine;
        let mut client = Client::of(machine, machine.connect_unix(&self.gateway.socket));
        client.send_bytes(&self.gateway.handshake());
        client.send_words(&[b"GATEWAY", b"SQL", b"ATTACH", &full_name(store)]);
        Some(Connection {
            client,
            node,
            process: Arc::downgrade(&process.shared),
            greetings_due: 2,
            received: Vec::new(),
        })
    }

    fn close(&mut self, connection: Connection) {
        connection.client.close();
        self.schedule(connection.node);
    }

    fn schedule(&mut self, node: usize) {
        if let Some(process) = &mut self.cluster.world.nodes[node].process {
            process.schedule();
        }
    }

    fn end(&mut self, id: u64, outcome: &str, reply: Vec<u8>) {
        self.ended
            .extend([id.to_string().into(), outcome.into(), reply]);
    }

    fn inject(&mut self, kind: &[u8], store: &[u8]) -> Result<(), String> {
        let partition = partition_of(store);
        let cluster = &mut *self.cluster;
        let serves = |(_, process): &(usize, &Process)| {
            process.has_lease(cluster.now_ns())
                && process.cores().any(|core| core.serves_partition(partition))
        };
        let leader = cluster.processes().find(serves).map(|(node, _)| node);
        let any_node = cluster.world.rng.below(cluster.groups.len() as u64) as usize;
        match (kind, leader) {
            (b"DEPOSE", Some(leader)) => cluster.world.depose(leader),
            (b"MOVE", Some(leader)) if cluster.map().is_some_and(|map| !map.is_moving()) => {
                cluster.plan((cluster.groups[leader] + 1) % GROUPS, &[partition])
            }
            // The store is still recovering from an earlier fault.
            (b"DEPOSE" | b"MOVE", _) => {}
            (b"ANY", _) => cluster.world.inject_any_fault(any_node),
            _ => return Err(format!("unknown fault {kind:?}")),
        }
        let is_long = cluster.world.rng.one_in(LONG_FAULT_ONE_IN);
        let range_ms = if is_long { LONG_FAULT_MS } else { FAULT_MS };
        let end_ns = cluster.now_ns() + cluster.world.rng.within(&range_ms) * MS;
        self.heals_at_ns.get_or_insert(end_ns);
        Ok(())
    }

    fn run(&mut self, duration_ns: u64) -> Result<Message, String> {
        let until_ns = self.cluster.now_ns() + duration_ns;
        while self.cluster.now_ns() < until_ns {
            self.cluster.advance(until_ns)?;
            self.receive();
        }
        if self.heals_at_ns.take_if(|at| *at <= until_ns).is_some() {
            self.cluster.world.note("faults end".into());
            self.cluster.world.heal();
        }
        Ok(std::mem::take(&mut self.ended))
    }

    fn receive(&mut self) {
        for (id, (link, mut connection)) in std::mem::take(&mut self.busy) {
            let reply = connection.receive();
            // Reading and writing may have given the node work.
            self.schedule(connection.node);
            match reply {
                Some(reply) => {
                    // The client drops all its connections to a leader that has stopped serving.
                    if is_refusal(&reply) {
                        let others = self.idle.remove(&link).unwrap_or_default();
                        others.into_iter().for_each(|other| self.close(other));
                        self.close(connection);
                    } else {
                        self.idle.entry(link).or_default().push(connection);
                    }
                    self.end(id, "REPLY", reply);
                }
                None if connection.is_open() => _ = self.busy.insert(id, (link, connection)),
                None => self.end(id, "LOST", Vec::new()),
            }
        }
    }

    fn finish(&mut self) -> Result<Message, String> {
        let cluster = &mut *self.cluster;
        let mut unfinished_rows = 0;
        let mut elections = 0;
        for group in 0..GROUPS {
            cluster.verify(group)?;
            let (_, leader) = cluster.leader(group).ok_or("a group has no leader")?;
            elections += leader.handle.status().term - 1;
            for (_, store) in leader.cores().flat_map(|core| core.shard().stores().iter()) {
                for prefix in UNFINISHED_PREFIXES {
                    unfinished_rows += store.rows(&KeyRange::prefix(prefix)).len() as u64;
                }
            }
        }
        let crashes = cluster.world.report.crashes;
        let moves = cluster.totals[Step::Adopt as usize];
        let counts = [unfinished_rows, elections, crashes, moves];
        Ok(counts.map(|count| count.to_string().into()).into())
    }
}

impl Connection {
    fn is_open(&self) -> bool {
        self.process.strong_count() > 0 && !self.client.is_closed()
    }

    /// The reply to the request, once it is complete.
    fn receive(&mut self) -> Option<Vec<u8>> {
        self.client.pump();
        self.received.extend(self.client.take_bytes());
        loop {
            let (_, length) = Value::take(&self.received).expect("replies are valid")?;
            let reply = Vec::from_iter(self.received.drain(..length));
            if self.greetings_due == 0 || reply.starts_with(b"-") {
                return Some(reply);
            }
            self.greetings_due -= 1;
        }
    }
}

fn is_refusal(reply: &[u8]) -> bool {
    let codes = ["-MOVED", "-READONLY", "-CLUSTERDOWN", "-LOADING"];
    codes.iter().any(|code| reply.starts_with(code.as_bytes()))
}

fn full_name(store: &[u8]) -> Vec<u8> {
    [b"sql/", store].concat()
}

fn partition_of(store: &[u8]) -> PartitionId {
    PartitionId::of(Slot::of(&full_name(store)))
}

fn number(text: &[u8]) -> Result<u64, String> {
    let text = String::from_utf8_lossy(text);
    text.parse().map_err(|_| format!("{text} is not a number"))
}

/// `None` at the end of the input.
fn read_message(input: &mut impl BufRead) -> Result<Option<Message>, String> {
    let Some(count) = read_length(input)? else {
        return Ok(None);
    };
    let mut message = Vec::new();
    for _ in 0..count {
        let length = read_length(input)?.ok_or("the input ends within a message")?;
        let mut string = vec![0; length + "\r\n".len()];
        input
            .read_exact(&mut string)
            .map_err(|error| error.to_string())?;
        string.truncate(length);
        message.push(string);
    }
    Ok(Some(message))
}

/// Reads the line that starts an array or a string.
fn read_length(input: &mut impl BufRead) -> Result<Option<usize>, String> {
    let mut line = String::new();
    input
        .read_line(&mut line)
        .map_err(|error| error.to_string())?;
    let Some(digits) = line.trim_end().get(1..) else {
        return Ok(None);
    };
    Ok(Some(number(digits.as_bytes())? as usize))
}

fn write_message(output: &mut impl Write, message: &[Vec<u8>]) -> Result<(), String> {
    let mut bytes = Vec::new();
    put_request(
        &mut bytes,
        &Vec::from_iter(message.iter().map(Vec::as_slice)),
    );
    let written = output.write_all(&bytes).and_then(|()| output.flush());
    written.map_err(|error| error.to_string())
}
