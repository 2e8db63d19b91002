//! Client-side caching (`CLIENT TRACKING`).
//!
//! A key's owner registers the reader when the read executes, so no change is missed. Invalidations
//! use the push queue and follow the reply that they invalidate. They go straight to the core of
//! the client, or of its `REDIRECT` target.
//!
//! Clients in broadcast mode are registered on every core.

mod invalidation;
mod reads;
mod registry;
mod table;

pub(crate) use registry::TrackingRegistry;
pub(crate) use table::{Broadcasts, PrefixMatch, TrackingTable};
pub use table::{KeysRead, TrackingClient};

use crate::condition::Condition;
use crate::pubsub::Name;
use base::hashing::HashSet;
use base::request::Request;
use shards::command::properties::{Action, Attribute};
use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, Handler, Spread, keys_of};
use std::sync::Arc;
use wire::Reply;

/// The invalidated keys; `None` means all.
pub type Invalidation = Option<Arc<[Name]>>;

/// Why a client receives an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// The client read the key.
    Read {
        /// The client made the change itself.
        is_own: bool,
    },
    /// The key matches one of the client's broadcast prefixes.
    Listens {
        /// The client made the change itself.
        is_own: bool,
    },
}

/// The invalidation channel for RESP2 clients.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// How a client wants its reads to be tracked.
#[derive(Debug, Default)]
pub struct TrackingOptions {
    /// The `REDIRECT` target's client ID and connection.
    pub(crate) redirect: Option<(u64, TrackingClient)>,
    /// The redirect target has disconnected.
    pub(crate) redirect_lost: bool,
    /// The `BCAST` prefixes.
    pub(crate) prefixes: Vec<Box<[u8]>>,
    /// `BCAST`; true exactly if `prefixes` is not empty.
    pub(crate) is_broadcast: bool,
    /// `OPTIN`: track only reads after `CLIENT CACHING YES`.
    pub(crate) opts_in: bool,
    /// `OPTOUT`: skip reads after `CLIENT CACHING NO`.
    pub(crate) opts_out: bool,
    /// `NOLOOP`: no invalidations for the client's own writes.
    pub(crate) no_loop: bool,
    /// The `CLIENT CACHING` choice for the next command.
    pub(crate) next: Option<bool>,
    /// The `CLIENT CACHING` choice for the current command.
    now: Option<bool>,
    /// Holds [`TrackingRegistry::in_use`].
    _in_use: Option<Condition>,
}

/// The options that decide which invalidations a client gets.
#[derive(Clone, Copy)]
struct Filter {
    is_broadcast: bool,
    no_loop: bool,
}

impl Filter {
    fn accepts(self, keys: &Invalidation, concern: Concern) -> bool {
        match concern {
            _ if keys.is_none() => true,
            // Reads from before a switch to broadcast mode no longer count.
            Concern::Read { is_own } => !(self.is_broadcast || is_own && self.no_loop),
            Concern::Listens { is_own } => !(is_own && self.no_loop),
        }
    }
}

impl TrackingOptions {
    fn filter(&self) -> Filter {
        Filter {
            is_broadcast: self.is_broadcast,
            no_loop: self.no_loop,
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<TrackingOptions>()
            + self
                .prefixes
                .iter()
                .map(|prefix| size_of_val(prefix) + prefix.len())
                .sum::<usize>()
    }

    /// Call when a command starts. A `CLIENT CACHING` choice lasts for one command, or until `EXEC`
    /// in a transaction.
    pub(crate) fn begin(&mut self, command: &Command, in_multi: bool) {
        if !in_multi && !command.properties.has(Attribute::KeepsCachingChoice) {
            self.now = self.next.take();
        }
    }

    /// Whether the current reads are tracked.
    fn counts_reads(&self) -> bool {
        !self.is_broadcast
            && if self.opts_in {
                self.now == Some(true)
            } else {
                !self.opts_out || self.now != Some(false)
            }
    }

    /// Whether this command's keys are tracked. A script's reads are known only after it has run.
    fn counts(&self, command: &Command) -> bool {
        self.counts_reads() && is_tracked_read(command)
    }
}

fn is_tracked_read(command: &Command) -> bool {
    command.flags.has(Flags::READONLY) && matches!(command.handler, Handler::Shard(_))
}

/// Splits the keys of a transaction's tracked reads into those that a later request in it may
/// change, and the rest.
fn split_read(requests: &[Request], counts: impl Fn(&Command) -> bool) -> [Vec<Box<[u8]>>; 2] {
    let mut early = Vec::new();
    let mut late = Vec::new();
    // Iterate in reverse, so that later writes are known in a single pass.
    let mut changed = HashSet::default();
    let mut is_all_changed = false;
    for request in requests.iter().rev() {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let args = request.args();
        let keys = || keys_of(command, args).map(|index| args.get(index));
        if counts(command) {
            let mut read: Vec<&[u8]> = keys().collect();
            read.reverse();
            for key in read {
                let list = if is_all_changed || changed.contains(key) {
                    &mut early
                } else {
                    &mut late
                };
                list.push(key.into());
            }
        }
        let writes = command.flags.has(Flags::WRITE);
        is_all_changed |= matches!(command.properties.action, Action::RunScript(_))
            || writes && command.spread == Spread::Everywhere;
        if writes {
            changed.extend(keys());
        }
    }
    early.reverse();
    late.reverse();
    [early, late]
}

/// The keys of a request.
pub(crate) fn keys_read(request: &Request) -> Vec<Box<[u8]>> {
    let args = request.args();
    keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args)
        .map(|index| args.get(index).into())
        .collect()
}

fn invalidate(keys: &Invalidation, reply: &mut Reply<'_>) {
    reply.push(2);
    reply.bulk(b"invalidate");
    names(keys, reply);
}

fn names(keys: &Invalidation, reply: &mut Reply<'_>) {
    match keys {
        None => reply.null(),
        Some(keys) => {
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
        }
    }
}

/// The client ID of the `REDIRECT` target: 0 for none, -1 if tracking is off.
pub(crate) fn redirect_of(caching: Option<&TrackingOptions>) -> i64 {
    caching.map_or(-1, |caching| {
        caching
            .redirect
            .map_or(0, |(client_id, _)| client_id as i64)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::Db;
    use shards::command::find;
    use wire::Proto;

    #[test]
    fn split_read_separates_keys_written_later() {
        let lines = [
            "GET a",
            "MGET b c a",
            "SET b 1",
            "GET b",
            "DEL d a",
            "EXISTS c d",
        ];
        let requests = lines.map(|line| {
            let words = || line.split(' ').map(str::as_bytes);
            let (command, _) =
                find(words().next().expect("the line is not empty")).expect("the command exists");
            Request::of(command, Db(0), Proto::Resp2, words())
        });
        let texts = |keys: Vec<Box<[u8]>>| {
            keys.iter()
                .map(|key| String::from_utf8_lossy(key).into_owned())
                .collect::<String>()
        };
        let split = |requests: &[Request]| {
            split_read(requests, |command| command.flags.has(Flags::READONLY)).map(texts)
        };
        assert_eq!(split(&requests), ["aba", "cbcd"]);
    }
}
