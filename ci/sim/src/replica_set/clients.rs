//! Clients and the checks on their history. Each client stays with one node, so deposed leaders
//! keep getting requests.

use super::linearizability::{self, Operation, Outcome};
use super::sharding::workload::{self, STORE_COUNTER};
use crate::{Client, MAIN};
use netio::sim::{Rng, SimNet};

/// Databases 0 and 1 are checked against the model. In this one, each key is set once with an
/// expiry time.
pub(super) const EXPIRY_DB: u16 = 2;
/// Holds data that only the digests compare, and a group of keys that are always equal.
pub(super) const OPAQUE_DB: u16 = 3;
const READ_ALL: &str = "MGET a b c d";
const READ_GROUP: &str = "MGET p q r s";
/// Errors that promise that nothing ran. `BUSY` follows when a core is paused for long in the
/// middle of a script, and `MISCONF` when a leader's log has no space.
const REJECTIONS: [&str; 5] = ["READONLY", "CLUSTERDOWN", "LOADING", "BUSY", "MISCONF"];
const SHARDED_REJECTIONS: [&str; 4] = ["MOVED", "CROSSSLOT", "TRYAGAIN", "non local key"];
const CHECKER_STATES_MAX: usize = 1_000_000;

/// What a client sends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mix {
    Reads,
    Everything,
    Sharded,
    Regional,
    Fills,
    Idle,
}

pub(super) struct Session {
    mix: Mix,
    client: Option<Client>,
    /// The operation in progress, and how many replies are due.
    open: Option<(Operation, usize)>,
    pub(super) next_ns: u64,
}

#[derive(Default)]
pub(super) struct History {
    /// In the order of their completion.
    pub(super) operations: Vec<Operation>,
    events: u64,
    pub(super) expiring_keys: u64,
    /// Clients now only read the final state.
    pub(super) is_ending: bool,
    /// Clients that get replies make only short pauses.
    pub(super) is_busy: bool,
    /// Clients send no `FLUSHALL`, which would remove the keys of a check.
    pub(super) spares_databases: bool,
    /// Clients only write and read the keys that must be equal.
    pub(super) favors_group: bool,
}

pub(super) fn split(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

impl History {
    fn next_event(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    fn choose(&mut self, mix: Mix, rng: &mut Rng) -> (u16, Vec<String>) {
        if mix == Mix::Sharded {
            return workload::choose(self, self.events, rng);
        }
        if mix == Mix::Regional {
            return super::sharding::regions::choose(self, self.events, rng);
        }
        if mix == Mix::Fills {
            return super::fills::choose(self, rng);
        }
        let db = u16::from(rng.one_in(5));
        let n = self.events;
        let mut keys = ["a", "b", "c", "d"];
        rng.shuffle(&mut keys);
        let [x, y, z, _] = keys;
        let atomic = |kind: &str| {
            (
                db,
                vec![
                    kind.into(),
                    format!("APPEND {x} ,{n}"),
                    format!("GET {y}"),
                    format!("SET {z} {n}"),
                ],
            )
        };
        let (db, line) = match rng.below(if mix == Mix::Reads { 8 } else { 44 }) {
            _ if self.is_ending => (n as u16 % 2, READ_ALL.into()),
            _ if self.favors_group && rng.one_in(2) => (OPAQUE_DB, READ_GROUP.into()),
            _ if self.favors_group => (OPAQUE_DB, format!("MSET p {n} q {n} r {n} s {n}")),
            0..3 => (db, READ_ALL.into()),
            3..5 => (db, format!("GET {x}")),
            5..7 => (
                EXPIRY_DB,
                format!("GET {}", self.expiring_keys.saturating_sub(rng.below(2))),
            ),
            7 => (OPAQUE_DB, READ_GROUP.into()),
            8..14 => (db, format!("APPEND {x} ,{n}")),
            14..16 => (db, format!("INCR count{}", n % 2)),
            16..19 => (db, format!("MSET {x} {n} {y} {n}")),
            19 => (db, format!("DEL {x} {y}")),
            20 => (db, format!("RENAME {x} {y}")),
            21..24 => return atomic("MULTI"),
            24 => return atomic("EVAL"),
            25 => return atomic("EVAL UNDECLARED"),
            26 => (
                db,
                ["SWAPDB 0 1", "SWAPDB 0 1", "FLUSHDB", "FLUSHALL"]
                    [rng.below(4 - u64::from(self.spares_databases)) as usize]
                    .into(),
            ),
            27..29 => (db, format!("RPUSH list{} e{n}", n % 2)),
            29 => (db, "BLPOP list0 list1 0.05".into()),
            30 => (db, "LMOVE list0 list1 LEFT RIGHT".into()),
            31..34 => {
                self.expiring_keys += 1;
                (
                    EXPIRY_DB,
                    format!("SET {} value PX {}", self.expiring_keys, 1 + rng.below(150)),
                )
            }
            34..36 => (OPAQUE_DB, format!("MSET p {n} q {n} r {n} s {n}")),
            36..38 => (
                OPAQUE_DB,
                format!(
                    "SET large{x} {}",
                    n.to_string().repeat(1 + rng.below(1500) as usize)
                ),
            ),
            38 => (OPAQUE_DB, format!("SADD set {n} {x} {y}")),
            39 => (OPAQUE_DB, "SPOP set".into()),
            40 => (OPAQUE_DB, format!("XADD stream MAXLEN ~ 3 * {x} {n}")),
            41 => (OPAQUE_DB, format!("HINCRBYFLOAT hash {x} 0.{n}")),
            42 => (
                OPAQUE_DB,
                format!(
                    "PEXPIRE {} {}",
                    ["set", "hash", "stream"][n as usize % 3],
                    1 + rng.below(200)
                ),
            ),
            _ => (OPAQUE_DB, format!("ACL SETUSER {x} on ~{n}")),
        };
        (db, split(&line))
    }

    pub(super) fn operations(&self) -> &[Operation] {
        &self.operations
    }

    pub(super) fn replies(&self) -> impl Iterator<Item = (&Operation, &str)> {
        self.operations.iter().filter_map(|op| {
            if let Outcome::Replied(reply) = &op.outcome {
                Some((op, &**reply))
            } else {
                None
            }
        })
    }

    /// Holds at every durability level.
    pub(super) fn check_atomicity(&self) -> Result<(), String> {
        let is_uniform = |reply: &str| {
            split(reply.trim_matches(['[', ']']))
                .windows(2)
                .all(|pair| pair[0] == pair[1])
        };
        let is_wrong = |(op, reply): &(&Operation, &str)| {
            op.db == OPAQUE_DB
                && (reply.starts_with('-') || op.args[0] == "MGET" && !is_uniform(reply))
        };
        self.replies().find(is_wrong).map_or(Ok(()), |(op, _)| {
            Err(format!("an error or a partial write: {op:?}"))
        })
    }

    /// Holds at durability `batch`.
    pub(super) fn check_linearizability(&self) -> Result<(), String> {
        let without_expiry: Vec<_> = self
            .operations
            .iter()
            .filter(|op| op.db < EXPIRY_DB)
            .collect();
        linearizability::check(&without_expiry, CHECKER_STATES_MAX)?;
        let (absent, present): (Vec<_>, Vec<_>) = self
            .replies()
            .filter(|(op, _)| op.db == EXPIRY_DB)
            .partition(|(_, reply)| *reply == "nil");
        for (gone, _) in absent {
            let same_key = || {
                present
                    .iter()
                    .map(|(op, _)| op)
                    .filter(|op| op.args[1] == gone.args[1])
            };
            if same_key().any(|op| op.returned < gone.called)
                && let Some(back) = same_key().find(|op| op.called > gone.returned)
            {
                return Err(format!("an expired key came back: {back:?} after {gone:?}"));
            }
        }
        Ok(())
    }
}

/// The commands for an operation of the model.
fn commands(args: &[String]) -> Vec<Vec<String>> {
    let inner = || args[1..].iter().map(|line| split(line));
    match &*args[0] {
        "MULTI" => [split("MULTI")]
            .into_iter()
            .chain(inner())
            .chain([split("EXEC")])
            .collect(),
        kind @ ("EVAL" | "EVAL UNDECLARED") => {
            let calls: Vec<_> = inner()
                .map(|call| format!("redis.call('{}')", call.join("','")))
                .collect();
            let keys: Vec<_> = inner()
                .map(|call| call[1].clone())
                .filter(|_| kind == "EVAL")
                .collect();
            vec![
                [
                    vec![
                        "EVAL".into(),
                        format!("return {{{}}}", calls.join(",")),
                        keys.len().to_string(),
                    ],
                    keys,
                ]
                .concat(),
            ]
        }
        "INCR" if args[1] == STORE_COUNTER => vec![split("KV.INCR counter")],
        _ => vec![args.to_vec()],
    }
}

impl Session {
    pub(super) fn new(mix: Mix) -> Session {
        Session {
            mix,
            client: None,
            open: None,
            next_ns: 0,
        }
    }

    /// When the operation in progress began, in milliseconds.
    pub(super) fn waiting_since_ms(&self) -> Option<u64> {
        self.open.as_ref().map(|(operation, _)| operation.time_ms)
    }

    /// Shortens a pause.
    pub(super) fn resume_by(&mut self, at_ns: u64) {
        if self.open.is_none() {
            self.next_ns = self.next_ns.min(at_ns);
        }
    }

    fn finish(&mut self, history: &mut History) {
        if let Some((operation, _)) = self.open.take() {
            let returned = history.next_event();
            history.operations.push(Operation {
                returned,
                ..operation
            });
        }
    }

    pub(super) fn disconnect(&mut self, history: &mut History) {
        self.finish(history);
        self.client.take().into_iter().for_each(Client::close);
        self.next_ns = 0;
    }

    pub(super) fn step(
        &mut self,
        node: usize,
        machine: &SimNet,
        now_ns: u64,
        history: &mut History,
        rng: &mut Rng,
    ) {
        if self.mix == Mix::Idle {
            self.next_ns = u64::MAX;
        } else if now_ns >= self.next_ns {
            let (db, args) = history.choose(self.mix, rng);
            let commands = [vec![split(&format!("SELECT {db}"))], commands(&args)].concat();
            let mut bytes = Vec::new();
            for command in &commands {
                wire::put_request(
                    &mut bytes,
                    &command.iter().map(String::as_bytes).collect::<Vec<_>>(),
                );
            }
            self.client
                .get_or_insert_with(|| Client::connect(machine, MAIN.parse().expect("an address")))
                .send_bytes(&bytes);
            let called = history.next_event();
            let time_ms = now_ns / 1_000_000;
            self.open = Some((
                Operation {
                    node,
                    called,
                    returned: 0,
                    time_ms,
                    db,
                    args,
                    outcome: Outcome::Unknown,
                },
                commands.len(),
            ));
            self.next_ns = u64::MAX;
        }
        let (Some(client), Some((operation, due))) = (&mut self.client, &mut self.open) else {
            return;
        };
        client.pump();
        while let Some(reply) = client.take_reply() {
            let mut reply = reply.to_string();
            if operation
                .args
                .last()
                .is_some_and(|key| key == STORE_COUNTER)
                && reply.starts_with('[')
            {
                reply = split(reply.trim_end_matches(']')).swap_remove(1);
            }
            let mut refusals = REJECTIONS.iter().chain(
                SHARDED_REJECTIONS
                    .iter()
                    .filter(|_| matches!(self.mix, Mix::Sharded | Mix::Regional | Mix::Fills)),
            );
            *due -= 1;
            if reply.starts_with('-') && refusals.any(|code| reply.contains(code)) {
                operation.outcome = Outcome::Refused;
            } else if *due == 0
                && !(matches!(operation.outcome, Outcome::Refused)
                    && reply.starts_with("-EXECABORT"))
            {
                operation.outcome = Outcome::Replied(reply);
            }
        }
        // Short pauses make operations overlap, and long ones keep a seed cheap.
        let pause_ms = match operation.outcome {
            Outcome::Replied(_) if history.is_busy || rng.one_in(2) => 1,
            Outcome::Replied(_) => 130,
            _ => 700,
        };
        match (*due, client.is_closed()) {
            (_, true) => self.disconnect(history),
            (0, false) => self.finish(history),
            _ => return,
        }
        // Clients that pause resume together, at the times at which faults are injected.
        let resume_ns = now_ns + rng.below(pause_ms * 1_000_000);
        self.next_ns = if pause_ms == 1 {
            resume_ns
        } else {
            resume_ns.next_multiple_of(super::BURST_INTERVAL_NS)
        };
    }
}
