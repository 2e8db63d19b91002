//! Frees the locks and snapshots of clients that have disappeared.
//!
//! Each client renews a lease once a second. Expiry only restores progress: a transaction whose
//! lease has expired too early is missing from the lock table, and fails to commit.

use crate::args::list;
use crate::lock_table::{END_TRANSACTION, TRANSACTIONS_MAX};
use crate::request::Request;
use crate::state::{release_locks, state};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::{Args, Context, Error, Result, Revision, Value};

/// How long locks and snapshots outlive their client's last renewal.
pub(crate) const LEASE_MS: u64 = 10_000;
const CLIENTS_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct Leases {
    by_client: BTreeMap<u64, Lease>,
    /// The revisions that the store has had, from the newest that is a lease old.
    samples: VecDeque<Sample>,
    /// By the key of a dropped range's row, a revision from which on no snapshot reads the range. A
    /// new leader notes later ones.
    pub(crate) drops: BTreeMap<Vec<u8>, Revision>,
}

#[derive(Default)]
struct Lease {
    expires_ms: u64,
    oldest_snapshot: Option<Revision>,
}

struct Sample {
    taken_ms: u64,
    revision: Revision,
}

/// The upper half of a client's number identifies its node.
fn node_of(client: u64) -> u64 {
    client >> u32::BITS
}

impl Leases {
    pub(crate) fn renew(&mut self, client: u64, now: u64) -> Result<()> {
        self.renewed(client, now)?;
        Ok(())
    }

    fn renewed(&mut self, client: u64, now: u64) -> Result<&mut Lease> {
        if !self.by_client.contains_key(&client) {
            if self.by_client.len() >= CLIENTS_MAX {
                return Err(Error::too_large(format!(
                    "a database serves at most {CLIENTS_MAX} SQL processes"
                )));
            }
            // A node runs one client at a time, so its earlier ones have exited.
            for (other, lease) in &mut self.by_client {
                if node_of(*other) == node_of(client) {
                    lease.expires_ms = 0;
                }
            }
        }
        let lease = self.by_client.entry(client).or_default();
        lease.expires_ms = now + LEASE_MS;
        Ok(lease)
    }

    /// Whether `client` has stalled or exited. A request comes from `requester`.
    pub(crate) fn is_gone(&self, client: u64, requester: u64, now: u64) -> bool {
        let is_replaced = client != requester && node_of(client) == node_of(requester);
        let lease = self.by_client.get(&client);
        is_replaced || lease.is_none_or(|lease| lease.expires_ms <= now)
    }

    /// Returns their clients.
    fn remove_expired(&mut self, now: u64) -> Vec<u64> {
        let is_expired = |_: &u64, lease: &mut Lease| lease.expires_ms <= now;
        let expired = self.by_client.extract_if(.., is_expired);
        expired.map(|(client, _)| client).collect()
    }

    /// The oldest revision that a client may still read. `latest` is the store's revision.
    pub(crate) fn oldest_snapshot(&mut self, now: u64, latest: Revision) -> Revision {
        if self
            .samples
            .back()
            .is_none_or(|last| last.revision != latest)
        {
            self.samples.push_back(Sample {
                taken_ms: now,
                revision: latest,
            });
        }
        // Taking a snapshot registers nothing. It is safe for one lease, within which its client
        // reports it.
        let is_old = |sample: &Sample| sample.taken_ms + LEASE_MS <= now;
        while self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
        let oldest_unreported = match self.samples.front() {
            Some(sample) if is_old(sample) => sample.revision,
            _ => 0,
        };
        let leases = self.by_client.values();
        let reported = leases.filter_map(|lease| lease.oldest_snapshot);
        reported.fold(oldest_unreported, Revision::min)
    }
}

/// Ends the transactions of clients whose lease has run out.
pub(crate) fn expire_leases(ctx: &mut Context<'_>) {
    let now = ctx.now();
    for client in state(ctx).leases.remove_expired(now) {
        for id in state(ctx).locks.transactions_of(client) {
            release_locks(ctx, id, END_TRANSACTION);
        }
    }
}

/// `SQL.RENEW` reports a client's oldest snapshot and its open transactions. It returns whether
/// released locks still occupy memory, which further calls free.
pub(crate) fn renew(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    let client = request.id.client;
    let mut oldest_snapshot = match args.unsigned("oldest snapshot")? {
        0 => None,
        revision => Some(revision),
    };
    if args.keyword("TIMESTAMP") {
        let timestamp = args.unsigned("timestamp")?;
        let base = match state(ctx).timeline.visible(timestamp, request.latest) {
            Ok(visible) => visible.base,
            // If the oldest has expired, the next may need all that is left.
            Err(_) => 0,
        };
        oldest_snapshot = Some(oldest_snapshot.map_or(base, |oldest| oldest.min(base)));
    }
    let open = list(args, TRANSACTIONS_MAX, |args| args.unsigned("transaction"))?;
    let open = BTreeSet::from_iter(open);

    let now = ctx.now();
    state(ctx).leases.renewed(client, now)?.oldest_snapshot = oldest_snapshot;
    expire_leases(ctx);
    // The release of an unlisted transaction was lost. One with a higher number than the request
    // may have begun after the list was made.
    for id in state(ctx).locks.transactions_of(client) {
        if id.number < request.id.number && !open.contains(&id.number) {
            release_locks(ctx, id, END_TRANSACTION);
        }
    }
    let has_garbage = state(ctx).locks.sweep();
    request.reply(ctx, has_garbage)
}
