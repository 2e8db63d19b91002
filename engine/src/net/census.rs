//! Totals and deadlines over all connections of a core, kept without visiting them.
//!
//! A connection is *active* from any mutable access until a periodic tick finds it with nothing
//! left to send. All others are *settled*: they cannot change, and are summed up here. Activating
//! one subtracts exactly what settling it had added.

use crate::net::connection::{Connection, Modes, Stalls};
use crate::net::quota;
use auth::User;
use netio::{ConnId, MonotonicNs};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Sums over a set of connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Memory of replicas and of all others, and the part of both that the I/O backend is sending.
    pub(crate) replica_bytes: usize,
    pub(crate) client_bytes: usize,
    pub(crate) sending_bytes: usize,
    pub(crate) on_core_port: usize,
    pub(crate) subscribers: usize,
    pub(crate) trackers: usize,
    pub(crate) watchers: usize,
    pub(crate) paused: usize,
    pub(crate) stalled: usize,
    /// By database, the connections that its quotas apply to.
    pub(crate) tenants: Vec<usize>,
    /// How many input and output buffers have each capacity.
    input_capacities: BTreeMap<usize, usize>,
    output_capacities: BTreeMap<usize, usize>,
}

impl Totals {
    /// Adds a connection if `sign` is 1, and subtracts it if it is -1.
    pub(super) fn count(&mut self, conn: &Connection, sign: isize) {
        let add = |total: &mut usize, amount: usize| {
            *total = total.wrapping_add_signed(sign * amount as isize)
        };
        add(
            if conn.modes.has(Modes::REPLICA) {
                &mut self.replica_bytes
            } else {
                &mut self.client_bytes
            },
            conn.memory_bytes(),
        );
        add(&mut self.sending_bytes, conn.sending_bytes);
        add(
            &mut self.on_core_port,
            conn.modes.has(Modes::CLUSTER_PORT).into(),
        );
        add(
            &mut self.subscribers,
            conn.modes.has(Modes::LISTENER).into(),
        );
        add(&mut self.trackers, conn.modes.has(Modes::CACHES).into());
        add(
            &mut self.watchers,
            conn.multi
                .as_ref()
                .is_some_and(|multi| multi.watched_count() > 0)
                .into(),
        );
        add(&mut self.paused, conn.stalls.has(Stalls::PAUSE).into());
        add(&mut self.stalled, conn.stalls.any().into());
        let db = usize::from(conn.db.0);
        self.tenants.resize(self.tenants.len().max(db + 1), 0);
        add(&mut self.tenants[db], conn.is_tenant().into());
        for (counts, capacity) in [
            (&mut self.input_capacities, conn.input.capacity()),
            (&mut self.output_capacities, conn.output.capacity()),
        ] {
            if capacity > 0 {
                let count = counts.entry(capacity).or_default();
                add(count, 1);
                if *count == 0 {
                    counts.remove(&capacity);
                }
            }
        }
    }

    /// The capacities of the largest input and output buffers.
    pub(crate) fn buffer_bytes_max(&self) -> [usize; 2] {
        [&self.input_capacities, &self.output_capacities]
            .map(|counts| counts.last_key_value().map_or(0, |(capacity, _)| *capacity))
    }
}

/// The settled connections.
#[derive(Default)]
pub(super) struct Census {
    pub(super) totals: Totals,
    /// By user, an upper bound on the memory that counts toward its [quota].
    pub(super) by_user: BTreeMap<Box<[u8]>, (Arc<User>, usize)>,
    /// Those that the idle timeout applies to, by their last input. `None` without such a timeout.
    pub(super) by_last_input: Option<BTreeSet<(MonotonicNs, ConnId)>>,
    /// Those with a login token, by its expiry time in Unix seconds.
    pub(super) by_login_expiry: BTreeSet<(u64, ConnId)>,
    pub(super) core_count: u16,
}

impl Census {
    pub(super) fn settle(&mut self, conn: &mut Connection) {
        conn.is_active = false;
        self.count(conn, 1);
    }

    #[cold]
    pub(super) fn activate(&mut self, conn: &mut Connection) {
        self.count(conn, -1);
        conn.is_active = true;
    }

    fn count(&mut self, conn: &Connection, sign: isize) {
        self.totals.count(conn, sign);
        let bytes = quota::charged_bytes_max(conn, self.core_count);
        if let Some(user) = conn.user.as_ref().filter(|_| bytes > 0) {
            let (latest, total) = self
                .by_user
                .entry(conn.user_name().into())
                .or_insert_with(|| (user.clone(), 0));
            *total = total.wrapping_add_signed(sign * bytes as isize);
            if sign > 0 {
                *latest = user.clone();
            } else if *total == 0 {
                self.by_user.remove(conn.user_name());
            }
        }
        if let Some(by_last_input) = self.by_last_input.as_mut().filter(|_| conn.may_time_out()) {
            update(by_last_input, (conn.active, conn.id), sign);
        }
        if let Some(until_s) = conn.login_expiry_s() {
            update(&mut self.by_login_expiry, (until_s, conn.id), sign);
        }
    }
}

fn update<T: Ord>(set: &mut BTreeSet<T>, entry: T, sign: isize) {
    let has_changed = if sign > 0 {
        set.insert(entry)
    } else {
        set.remove(&entry)
    };
    debug_assert!(has_changed, "a settled connection has changed");
}

impl Connection {
    /// Whether the idle timeout applies.
    pub(super) fn may_time_out(&self) -> bool {
        !(self.modes.has(Modes::LISTENS)
            || self.modes.has(Modes::SOURCE)
            || self.is_gateway()
            || self.sending)
            && self.pending.is_empty()
            && !self.stalls.has(Stalls::MEMORY)
    }

    /// Whether each periodic tick must check how its output drains.
    pub(super) fn needs_watching(&self) -> bool {
        self.sending || self.output_bytes() > 0 || self.modes.has(Modes::AHEAD)
    }
}
