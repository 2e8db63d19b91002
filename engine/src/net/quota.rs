//! Bounds the memory that a tenant's connections hold: buffers, `MULTI` queues, subscriptions,
//! unsent messages and tracking prefixes.
//!
//! That memory counts toward no namespace, so one tenant could otherwise use up the budget of all
//! clients. The bound applies to users that are confined to namespaces with a `max-memory`; any
//! other user can fill the server with keys anyway.

use crate::net::clients::Clients;
use crate::net::connection::{Connection, Modes};
use crate::net::sessions::Sessions;
use auth::User;
use config::settings::Settings;
use netio::ConnId;
use shards::Db;
use std::collections::BTreeMap;

/// What a user may hold on one core in addition to the quotas of its namespaces.
const BASE_BYTES: usize = 32 << 20;

impl<K> Sessions<'_, K> {
    /// Counts and returns the connections to close.
    pub(crate) fn over_quota(&mut self) -> Vec<ConnId> {
        if !self.cx.executor.quotas.rule_writes() {
            return Vec::new();
        }
        let victims = over_quota(
            self.clients,
            &self.cx.executor.settings,
            self.cx.placement.core_count(),
        );
        self.cx.executor.metrics.closed_for_memory += victims.len() as u64;
        victims
    }
}

/// The largest connections of each user that holds too much.
fn over_quota(clients: &Clients, settings: &Settings, core_count: u16) -> Vec<ConnId> {
    let settled = clients
        .census
        .by_user
        .iter()
        .map(|(name, (user, bytes))| (&**name, (&**user, *bytes)));
    let mut bounds: BTreeMap<&[u8], (&User, usize)> = settled.collect();
    for conn in clients.active() {
        if let Some(user) = conn.user.as_deref() {
            let bytes = bounds.get(conn.user_name()).map_or(0, |(_, bytes)| *bytes)
                + charged_bytes_max(conn, core_count);
            bounds.insert(conn.user_name(), (user, bytes));
        }
    }
    let mut victims = Vec::new();
    for (name, (user, bound)) in bounds
        .into_iter()
        .filter(|(_, (_, bound))| *bound > BASE_BYTES)
    {
        let Some(bytes_max) = bytes_max(user, settings).filter(|bytes_max| bound > *bytes_max)
        else {
            continue;
        };
        let conns = clients
            .iter()
            .filter(|conn| is_charged(conn) && conn.user_name() == name);
        let message_bytes = |conn: &Connection| {
            conn.ear
                .as_ref()
                .map_or(0, |subscriber| subscriber.shared_message_bytes())
        };
        let mut sizes: Vec<_> = conns
            .map(|conn| (own_bytes(conn, core_count) + message_bytes(conn), conn.id))
            .collect();
        let mut bytes: usize = sizes.iter().map(|(bytes, _)| bytes).sum();
        if bytes > bytes_max {
            let user = String::from_utf8_lossy(name);
            tracing::warn!(
                %user,
                bytes,
                bytes_max,
                "a user's connections exceed its namespaces' max-memory; closing the largest"
            );
        }
        sizes.sort_by_key(|(bytes, _)| *bytes);
        while let Some((size, id)) = sizes.pop().filter(|_| bytes > bytes_max) {
            bytes -= size;
            victims.push(id);
        }
    }
    victims
}

/// An upper bound on what a connection is charged. Quick to compute, since it charges a message in
/// full to each recipient.
pub(super) fn charged_bytes_max(conn: &Connection, core_count: u16) -> usize {
    if is_charged(conn) {
        own_bytes(conn, core_count) + conn.queued_push_bytes()
    } else {
        0
    }
}

/// The gateway has its own shares.
fn is_charged(conn: &Connection) -> bool {
    !(conn.is_gateway() || conn.modes.has(Modes::UNWEIGHED) || conn.modes.has(Modes::NO_EVICT))
}

/// What a connection holds beyond its fixed cost, without the messages that it shares with others.
fn own_bytes(conn: &Connection, core_count: u16) -> usize {
    // Every core has a copy of the tracking prefixes.
    let copies = conn.caching.as_ref().map_or(0, |tracking| {
        tracking.memory_bytes() * usize::from(core_count)
    });
    conn.memory_bytes() + copies - conn.fixed_bytes()
}

/// `None` if the user may use a namespace that has no memory quota.
fn bytes_max(user: &User, settings: &Settings) -> Option<usize> {
    let quota = |db| {
        settings
            .namespaces
            .get(db)
            .map(|namespace| namespace.bytes_max as usize)
            .filter(|bytes| *bytes > 0)
    };
    let mut allowed = (0..settings.db_count)
        .map(Db)
        .filter(|db| user.rights.allows_db(*db));
    allowed.try_fold(BASE_BYTES, |sum, db| Some(sum.saturating_add(quota(db)?)))
}
