//! Sends invalidations from a key's owner, and delivers them to tracking clients.

use super::{Broadcasts, CHANNEL, Concern, Invalidation, TrackingClient, invalidate, names};
use crate::net::connection::Modes;
use crate::pubsub::group::{Content, KeyPush};
use crate::pubsub::order::PushKind;
use crate::pubsub::{Action, Context, Envelope, Name, PubsubMessage, WAITING_BYTES_MAX};
use config::settings::ClientClass;
use netio::{ConnId, Kernel};
use shards::modified_keys::{Fate, ModifiedKeys, Touch};
use std::sync::Arc;
use wire::{Proto, Reply};

impl<K: Kernel, M: Envelope> Context<'_, K, M> {
    /// Enforces `tracking-table-max-keys` for the whole server, once per iteration.
    pub(crate) fn evict_tracked_keys(&mut self) {
        let keys_max = self.settings.tracked_keys_max;
        let cores = usize::from(self.placement.core_count());
        for _ in 0..self
            .tracking
            .claim_excess(&self.interest.tracking.keys, keys_max, cores)
        {
            let (name, readers) = self.tracking.evict_oldest();
            self.invalidate_readers(name, readers, None);
        }
        if let Some(largest) =
            self.interest
                .tracking
                .publish_len(self.id, self.tracking.counts().0, keys_max)
        {
            self.send_push(largest, PubsubMessage::TrimTracking, 0);
        }
    }

    /// Sends the pending broadcast invalidations.
    pub(crate) fn broadcast_invalidations(&mut self) {
        let broadcasts = self.tracking.take_broadcasts();
        self.send_broadcasts(broadcasts);
    }

    pub(in crate::pubsub) fn send_broadcasts(&mut self, broadcasts: Broadcasts) {
        for (matched, keys) in broadcasts.0 {
            self.send_invalidation(
                matched.client,
                Some(keys.into_iter().collect()),
                Concern::Listens {
                    is_own: matched.is_own,
                },
            );
        }
    }

    /// Invalidates the keys that `author` changed. With `held`, invalidations of single keys are
    /// collected instead of sent.
    pub(crate) fn invalidate_key(
        &mut self,
        touched: &ModifiedKeys,
        author: Option<TrackingClient>,
        mut held: Option<&mut Vec<KeyPush>>,
    ) {
        let mut is_emptied = false;
        for (touch, rank) in touched.ranked() {
            match touch {
                Touch::Database(_) => is_emptied = true,
                Touch::Key(
                    _,
                    _,
                    Fate::Made
                    | Fate::Missed
                    | Fate::Joined
                    | Fate::Kept
                    | Fate::Trimmed
                    | Fate::FieldsEnded,
                ) => {}
                Touch::Key(_, key, _) => {
                    if let Some(held) = &mut held {
                        let readers = self
                            .tracking
                            .forget(key)
                            .into_iter()
                            .flat_map(|(_, clients)| clients);
                        let contents = readers.map(|client| Content::Invalidation {
                            client,
                            is_own: author == Some(client),
                        });
                        let contents = contents.chain(
                            self.tracking
                                .prefix_matches(key, author)
                                .map(Content::Broadcast),
                        );
                        held.extend(contents.map(|content| KeyPush {
                            key: key.into(),
                            rank,
                            content,
                        }));
                        continue;
                    }
                    if let Some((name, readers)) = self.tracking.forget(key) {
                        self.invalidate_readers(name, readers, author);
                    }
                    self.tracking.match_prefixes(key, author);
                }
            }
        }
        if is_emptied {
            self.invalidate_all();
        }
        if self.tracking.is_idle() {
            self.actions.push(Action::UpdateKeyHooks);
        }
    }

    /// Invalidates everything that this core's clients have cached. Each core does this when it
    /// flushes a database.
    pub(crate) fn invalidate_all(&mut self) {
        self.tracking.clear();
        let clients = self.clients.ids_where(|conn| conn.modes.has(Modes::CACHES));
        clients
            .into_iter()
            .for_each(|id| self.on_invalidation(id, None, Concern::Read { is_own: false }));
    }

    /// Invalidates the selected keys. O(n) in the tracked keys.
    pub(crate) fn invalidate_matching(&mut self, select: impl Fn(&[u8]) -> bool) {
        for name in self.tracking.matching(select) {
            let Some((name, readers)) = self.tracking.forget(&name) else {
                continue;
            };
            self.invalidate_readers(name, readers, None);
        }
    }

    /// Invalidates everything that broadcast clients have cached. Which keys they have read is not
    /// recorded.
    pub(crate) fn invalidate_broadcast_clients(&mut self) {
        for client in self.tracking.broadcast_clients() {
            self.send_invalidation(client, None, Concern::Listens { is_own: false });
        }
    }

    fn invalidate_readers(
        &mut self,
        key: Name,
        readers: impl IntoIterator<Item = TrackingClient>,
        author: Option<TrackingClient>,
    ) {
        let keys: Arc<[Name]> = Arc::new([key]);
        for client in readers {
            self.send_invalidation(
                client,
                Some(keys.clone()),
                Concern::Read {
                    is_own: author == Some(client),
                },
            );
        }
    }

    pub(in crate::pubsub) fn send_invalidation(
        &mut self,
        client: TrackingClient,
        keys: Invalidation,
        concern: Concern,
    ) {
        let target = match self.interest.tracking.redirect_of(client) {
            Some((_, filter)) if !filter.accepts(&keys, concern) => return,
            redirect => redirect.map(|(target, _)| target),
        };
        let core = target.unwrap_or(client).core;
        // Invalidations cannot be dropped. If the core is far behind, invalidate everything, which
        // takes no memory for key names.
        let keys = keys.filter(|_| self.mesh.push_bytes(core) <= WAITING_BYTES_MAX);
        let bytes = bytes_of(&keys);
        let message = match target {
            Some(target) => PubsubMessage::Redirected(target.conn, client, keys),
            None => PubsubMessage::Stale(client.conn, keys, concern),
        };
        self.send_push(core, message, bytes);
    }

    /// Delivers an invalidation for a client of this core.
    pub(crate) fn on_invalidation(&mut self, id: ConnId, keys: Invalidation, concern: Concern) {
        let me = TrackingClient {
            core: self.id,
            conn: id,
        };
        let Some(conn) = self.clients.get_mut(id) else {
            return;
        };
        let Some(caching) = conn
            .caching
            .as_deref()
            .filter(|caching| caching.filter().accepts(&keys, concern))
        else {
            return;
        };
        let redirect = caching.redirect;
        let proto = conn.proto;
        match redirect {
            Some((_, target)) => {
                let bytes = bytes_of(&keys);
                self.send_push(
                    target.core,
                    PubsubMessage::Redirected(target.conn, me, keys),
                    bytes,
                );
            }
            None if proto == Proto::Resp3 => self.push_to(id, |reply| invalidate(&keys, reply)),
            // RESP2 has no push messages.
            None => {}
        }
    }

    /// Delivers a redirected invalidation to its target on this core.
    pub(crate) fn on_redirected(&mut self, id: ConnId, from: TrackingClient, keys: Invalidation) {
        match self
            .clients
            .get(id)
            .filter(|_| !self.is_closing(id))
            .map(|conn| (conn.proto, conn.modes.has(Modes::LISTENER)))
        {
            None => self.send_push(from.core, PubsubMessage::RedirectLost(from.conn), 0),
            Some((Proto::Resp3, _)) => self.push_to(id, |reply| invalidate(&keys, reply)),
            Some((Proto::Resp2, true)) => self.push_to(id, |reply| {
                reply.push(3);
                reply.bulk(b"message");
                reply.bulk(CHANNEL);
                names(&keys, reply);
            }),
            Some((Proto::Resp2, false)) => {}
        }
    }

    /// Handles the loss of this client's `REDIRECT` target.
    pub(crate) fn on_redirect_lost(&mut self, id: ConnId) {
        let Some(conn) = self.clients.get_mut(id) else {
            return;
        };
        let proto = conn.proto;
        let Some(caching) = conn.caching.as_mut() else {
            return;
        };
        caching.redirect_lost = true;
        if let Some((client_id, _)) = caching.redirect.filter(|_| proto == Proto::Resp3) {
            self.push_to(id, |reply| {
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(client_id as i64);
            });
        }
    }

    /// Sends a push message to one client.
    fn push_to(&mut self, id: ConnId, write: impl FnOnce(&mut Reply<'_>)) {
        let Some(conn) = self.clients.get_mut(id) else {
            return;
        };
        let proto = conn.proto;
        let class = conn.class();
        let mut bytes = Vec::new();
        write(&mut Reply::new(&mut bytes, proto));
        // Backpressure cannot slow down pushes, so a client without an output limit gets the
        // pub/sub limit.
        let bytes_max = match self.settings.output_limit(class).hard_bytes {
            0 => self.settings.output_limit(ClientClass::Pubsub).hard_bytes,
            hard_bytes => hard_bytes,
        };
        let message = self.state.message(bytes);
        if !self
            .state
            .enqueue(conn, &message, PushKind::Invalidation, bytes_max)
        {
            self.close_over_limit(id);
        }
    }
}

fn bytes_of(keys: &Invalidation) -> usize {
    keys.as_deref()
        .unwrap_or_default()
        .iter()
        .map(|key| key.len())
        .sum()
}
