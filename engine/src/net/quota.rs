//! Bounds the requests that a tenant keeps in the server's memory: incomplete and stalled input, and `MULTI` queues.
//!
//! That memory counts toward `maxmemory` but toward no namespace, so it would otherwise evict the keys of other tenants. The bound
//! applies to users that are confined to namespaces with a `max-memory`; any other user can fill the server with keys anyway.

use crate::net::clients::Clients;
use crate::net::connection::{AHEAD_BYTES_MAX, Connection, Modes};
use auth::User;
use config::settings::Settings;
use netio::ConnId;
use shards::Db;
use std::collections::BTreeMap;

/// What a user may hold on one core in addition to the quotas of its namespaces.
const BASE_BYTES: usize = 32 << 20;

/// The connections to close, largest first for each user that holds too much.
pub(super) fn over_quota(clients: &Clients, settings: &Settings) -> Vec<ConnId> {
    if clients.iter().map(request_bytes).sum::<usize>() <= BASE_BYTES {
        return Vec::new();
    }
    let mut by_user: BTreeMap<&[u8], Vec<&Connection>> = BTreeMap::new();
    clients.iter().for_each(|conn| by_user.entry(conn.user_name()).or_default().push(conn));
    let mut victims = Vec::new();
    for (name, mut conns) in by_user {
        let mut bytes: usize = conns.iter().copied().map(request_bytes).sum();
        let user = conns[0].user.as_deref().filter(|_| bytes > BASE_BYTES);
        let Some(bytes_max) = user.and_then(|user| bytes_max(user, settings)).filter(|bytes_max| bytes > *bytes_max) else { continue };
        let user = String::from_utf8_lossy(name);
        tracing::warn!(%user, bytes, bytes_max, "a user's buffered requests exceed its namespaces' max-memory; closing its largest clients");
        conns.sort_by_key(|conn| request_bytes(conn));
        while let Some(conn) = conns.pop().filter(|_| bytes > bytes_max) {
            bytes -= request_bytes(conn);
            victims.push(conn.id);
        }
    }
    victims
}

fn request_bytes(conn: &Connection) -> usize {
    // The gateway has its own shares.
    if conn.is_gateway() || conn.modes.has(Modes::UNWEIGHED) || conn.modes.has(Modes::NO_EVICT) {
        return 0;
    }
    // Clients that are served without reading their replies have a share too.
    let shared_bytes = if conn.modes.has(Modes::AHEAD) { AHEAD_BYTES_MAX } else { 0 };
    conn.input.len().saturating_sub(shared_bytes) + conn.multi.as_ref().map_or(0, |multi| multi.memory_bytes())
}

/// `None` if the user may use a namespace that has no memory quota.
fn bytes_max(user: &User, settings: &Settings) -> Option<usize> {
    let quota = |db| settings.namespaces.get(db).map(|namespace| namespace.bytes_max as usize).filter(|bytes| *bytes > 0);
    let mut allowed = (0..settings.db_count).map(Db).filter(|db| user.rights.allows_db(*db));
    allowed.try_fold(BASE_BYTES, |sum, db| Some(sum.saturating_add(quota(db)?)))
}
