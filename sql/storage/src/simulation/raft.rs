//! The engine's own simulator as the cluster: three groups of three nodes, with production cores,
//! Raft, disks and network.
//!
//! It runs in a child process, `ci/sim/src/bin/sql-cluster.rs`, whose clock advances with ours.
//! `SQL_CLUSTER` is the path of that program. Without it, Cargo builds a debug one.

use super::cluster::{self, Fault, with};
use crate::resp::{Args, Decoder, Reply};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// While no request is sent or answered, the two clocks meet less and less often.
const STEP_MS_MAX: u64 = 16;

pub(super) struct Raft {
    child: Child,
    decoder: Decoder,
    /// The messages that go out with the next one that has a reply.
    output: Vec<u8>,
    waiting: BTreeMap<u64, oneshot::Sender<Ending>>,
    last_id: u64,
    /// Our time at which the cluster's clock stands.
    synchronized_at: Instant,
    step_ms: u64,
}

pub(super) enum Ending {
    Reply(Reply),
    /// The connection broke, perhaps after the request had run.
    Lost,
    /// No node leads the store's group.
    Unsent,
}

/// What a run has left in the cluster, and has put it through.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) unfinished_rows: usize,
    pub(super) elections: usize,
    pub(super) crashes: usize,
    pub(super) moves: usize,
}

impl Raft {
    pub(super) fn start(seed: u64, is_periodic: bool, stores: &[String]) -> Raft {
        let child = program()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the simulator starts");
        let mut raft = Raft {
            child,
            decoder: Decoder::default(),
            output: Vec::new(),
            waiting: BTreeMap::new(),
            last_id: 0,
            synchronized_at: Instant::now(),
            step_ms: 1,
        };
        let durability = if is_periodic { "periodic:100" } else { "batch" };
        let start = Args::of(&["START"]).number(seed).arg(durability);
        raft.call(stores.iter().fold(start, Args::arg));
        tokio::spawn(async {
            loop {
                let step_ms = with(|cluster| cluster.raft().catch_up());
                sleep(Duration::from_millis(step_ms)).await;
            }
        });
        raft
    }

    /// Dropping the result closes the request's connection.
    pub(super) fn send(
        &mut self,
        process: &[u8],
        store: &[u8],
        request: &[u8],
    ) -> oneshot::Receiver<Ending> {
        self.catch_up();
        self.step_ms = 1;
        self.last_id += 1;
        let send = Args::of(&["SEND"]).number(self.last_id);
        self.push(send.arg(process).arg(store).arg(request));
        let (sender, receiver) = oneshot::channel();
        self.waiting.insert(self.last_id, sender);
        receiver
    }

    pub(super) fn inject(&mut self, fault: Fault, store: &[u8]) {
        let kind = match fault {
            Fault::Failover => "DEPOSE",
            Fault::OtherFailover => "ANY",
            Fault::Move => "MOVE",
            Fault::ProcessCrash | Fault::Disconnect => unreachable!("the client's faults"),
        };
        self.catch_up();
        self.push(Args::of(&["FAULT", kind]).arg(store));
    }

    /// Fails unless the members of each group have equal digests.
    pub(super) fn finish(&mut self) -> Totals {
        let counts = self.call(Args::of(&["FINISH"]));
        let count = |position: usize| number(&counts[position]) as usize;
        Totals {
            unfinished_rows: count(0),
            elections: count(1),
            crashes: count(2),
            moves: count(3),
        }
    }

    /// Advances the cluster to our time. Returns when to do so again.
    fn catch_up(&mut self) -> u64 {
        let behind_ms = self.synchronized_at.elapsed().as_millis() as u64;
        if behind_ms == 0 {
            return self.step_ms;
        }
        self.synchronized_at += Duration::from_millis(behind_ms);
        let dropped = self.waiting.extract_if(.., |_, sender| sender.is_closed());
        for id in Vec::from_iter(dropped.map(|(id, _)| id)) {
            self.push(Args::of(&["CANCEL"]).number(id));
        }

        let ended = self.call(Args::of(&["RUN"]).number(behind_ms));
        for [id, outcome, reply] in ended.as_chunks().0 {
            let ending = match &outcome[..] {
                b"REPLY" => Ending::Reply(cluster::decode(reply)),
                b"LOST" => Ending::Lost,
                _ => Ending::Unsent,
            };
            if let Some(sender) = self.waiting.remove(&number(id)) {
                _ = sender.send(ending);
            }
        }
        self.step_ms = if ended.is_empty() {
            STEP_MS_MAX.min(self.step_ms + 1)
        } else {
            1
        };
        self.step_ms
    }

    fn push(&mut self, message: Args) {
        self.output.extend_from_slice(&message.request());
    }

    fn call(&mut self, message: Args) -> Vec<Bytes> {
        self.push(message);
        let reply = self.exchange();
        cluster::strings(reply.expect("the simulator has found a violation, and printed it"))
    }

    fn exchange(&mut self) -> io::Result<Reply> {
        let input = self.child.stdin.as_mut().expect("it is a pipe");
        input.write_all(&std::mem::take(&mut self.output))?;
        let output = self.child.stdout.as_mut().expect("it is a pipe");
        let mut buffer = [0; 16 << 10];
        loop {
            if let Some(reply) = self.decoder.decode()? {
                return Ok(reply);
            }
            match output.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => self.decoder.input.extend_from_slice(&buffer[..length]),
            }
        }
    }
}

impl Drop for Raft {
    fn drop(&mut self) {
        // This closes the child's input, at which it exits.
        _ = self.child.wait();
    }
}

fn program() -> Command {
    if let Some(path) = std::env::var_os("SQL_CLUSTER") {
        return Command::new(path);
    }
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    cargo.args(["run", "--quiet", "--bin", "sql-cluster"]);
    cargo
}

fn number(digits: &[u8]) -> u64 {
    String::from_utf8_lossy(digits).parse().expect("a number")
}
