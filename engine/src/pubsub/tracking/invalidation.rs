//! Records the keys that tracking clients read, and delivers their invalidations.

use super::table::{Broadcasts, KeysRead, TrackingClient};
use super::{CHANNEL, Concern, Invalidation, TrackingOptions, invalidate, is_tracked_read, keys_read, names, split_read};
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::net::connection::Modes;
use crate::pubsub::group::{Content, KeyPush};
use crate::pubsub::order::PushKind;
use crate::pubsub::{Message, Name, WAITING_BYTES_MAX};
use crate::runtime::core::Core;
use crate::txn::multi::{Outcome, Replies};
use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use config::settings::ClientClass;
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::COMMANDS_BY_NUMBER;
use shards::modified_keys::{Fate, ModifiedKeys, Touch};
use shards::wire::{Proto, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Whether the keys that this request reads must be tracked.
    pub(crate) fn is_tracked(&mut self, id: ConnId, request: &Request) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        self.connection(id).and_then(|conn| conn.caching.as_ref()).is_some_and(|caching| caching.counts(command))
    }

    /// Marks a forwarded or waiting request as a tracked read.
    pub(crate) fn mark_tracked(&mut self, to: CoreId, handle: ReplyHandle) {
        self.send_message(to, Channel::Ask, MeshMessage::Tracked(handle));
    }

    /// Records that a request from any core is a tracked read.
    pub(crate) fn take_tracked(&mut self, from: CoreId, handle: ReplyHandle) {
        self.tracking.mark(from, handle);
    }

    /// Call after a request has run. Tracks its keys if it was marked.
    #[inline]
    pub(crate) fn end_tracked(&mut self, from: CoreId, handle: ReplyHandle, request: impl FnOnce() -> Vec<Box<[u8]>>) {
        if self.tracking.take_mark(from, handle) {
            self.remember_keys(TrackingClient { core: from, conn: handle.conn }, &request());
        }
    }

    /// Tracks keys of this core that a client has read.
    pub(crate) fn remember_keys(&mut self, client: TrackingClient, keys: &[Box<[u8]>]) {
        let was_idle = self.tracking.is_idle();
        keys.iter().for_each(|key| self.tracking.remember(key, client));
        if was_idle {
            self.update_key_hooks();
        }
    }

    /// Enforces `tracking-table-max-keys` for the whole server, once per iteration.
    pub(crate) fn evict_tracked_keys(&mut self) {
        let (keys_max, cores) = (self.executor.settings.tracked_keys_max, usize::from(self.placement.core_count()));
        for _ in 0..self.tracking.claim_excess(&self.shared.interest.tracking.keys, keys_max, cores) {
            let (name, readers) = self.tracking.evict_oldest();
            let keys: Arc<[Name]> = Arc::new([name]);
            readers.into_iter().for_each(|client| self.send_invalidation(client, Some(keys.clone()), Concern::Read { is_own: false }));
        }
        if let Some(largest) = self.shared.interest.tracking.publish_len(self.id, self.tracking.counts().0, keys_max) {
            self.send_push(largest, MeshMessage::TrimTracking, 0);
        }
    }

    /// Sends the pending broadcast invalidations.
    #[inline]
    pub(crate) fn broadcast_invalidations(&mut self) {
        if self.tracking.has_pending_broadcasts() {
            let broadcasts = self.tracking.take_broadcasts();
            self.send_broadcasts(broadcasts);
        }
    }

    pub(crate) fn send_broadcasts(&mut self, broadcasts: Broadcasts) {
        for (matched, keys) in broadcasts.0 {
            self.send_invalidation(matched.client, Some(keys.into_iter().collect()), Concern::Listens { is_own: matched.is_own });
        }
    }

    /// Tracks a local transaction's reads, before its invalidations are sent. A key that it read and then wrote is invalidated; a key that
    /// it only wrote before reading is not.
    pub(crate) fn track_local_reads(&mut self, id: ConnId, requests: &[Request]) {
        let client = TrackingClient { core: self.id, conn: id };
        let Some(caching) = self.connection(id).and_then(|conn| conn.caching.as_ref()) else { return };
        let [early, late] = split_read(requests, |command| caching.counts(command));
        self.remember_keys(client, &early);
        if !late.is_empty() {
            self.tracking.late.push((client, late));
        }
    }

    /// Tracks the deferred reads. Call after the invalidations have been sent.
    #[inline]
    pub(crate) fn track_deferred_reads(&mut self) {
        while let Some((client, keys)) = self.tracking.late.pop() {
            self.remember_keys(client, &keys);
        }
    }

    /// Tracks the reads of a command whose keys are still locked. The owners register them before unlocking.
    pub(crate) fn remember_held(&mut self, id: ConnId, requests: &[Request]) {
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        for request in requests {
            if self.is_tracked(id, request) {
                keys.extend(keys_read(request));
            }
        }
        self.remember_on_owners(id, keys);
    }

    pub(crate) fn remember_on_owners(&mut self, id: ConnId, keys: Vec<Box<[u8]>>) {
        let client = TrackingClient { core: self.id, conn: id };
        let mut by_owner: BTreeMap<CoreId, Vec<Box<[u8]>>> = BTreeMap::new();
        for key in keys {
            by_owner.entry(self.placement.core_of(Slot::of(&key))).or_default().push(key);
        }
        for (core, keys) in by_owner {
            self.send_message(core, Channel::Ask, MeshMessage::Cached(client, keys));
        }
    }

    /// The connection as a tracking client, if the reads of its current command are tracked.
    pub(crate) fn read_tracker(&mut self, id: ConnId) -> Option<TrackingClient> {
        let is_tracked = self.connection(id)?.caching.as_ref()?.counts_reads();
        is_tracked.then_some(TrackingClient { core: self.id, conn: id })
    }

    /// Tracks the keys that scripts read on this shard, starting after the invalidations for their own writes.
    pub(crate) fn remember_script_reads(&mut self, tracker: TrackingClient, replies: &Replies) {
        self.tracking.late.push((tracker, replies.script_reads.keys()));
    }

    /// Invalidates the keys that a connection's transaction wrote after one of its scripts had read them.
    pub(crate) fn invalidate_script_reads(&mut self, id: ConnId, outcome: &Outcome) {
        let Outcome::Done(replies) = outcome else { return };
        for keys in replies.script_reads.invalidations() {
            self.on_invalidation(id, keys, Concern::Read { is_own: true });
        }
    }

    /// The keys to track before and after a connection's transaction, apart from those that scripts read. See [`split_read`].
    pub(crate) fn tracked_reads(&mut self, id: ConnId, requests: &[Request]) -> [Vec<Box<[u8]>>; 2] {
        let caching = self.connection(id).and_then(|conn| conn.caching.as_ref());
        caching.map(|caching| split_read(requests, |command| caching.counts(command))).unwrap_or_default()
    }

    /// Call before a tracking client's forwarded transaction runs. Returns the keys to track after its own invalidations.
    pub(crate) fn track_forwarded_reads(&mut self, client: TrackingClient, requests: &[Request]) -> KeysRead {
        let [early, late] = split_read(requests, is_tracked_read);
        self.remember_keys(client, &early);
        (client, late)
    }

    /// Invalidates the keys that `author` changed. With `held`, invalidations of single keys are collected instead of sent.
    pub(crate) fn invalidate_key(&mut self, touched: &ModifiedKeys, author: Option<TrackingClient>, mut held: Option<&mut Vec<KeyPush>>) {
        if self.tracking.is_idle() {
            return;
        }
        let mut is_emptied = false;
        for (touch, rank) in touched.ranked() {
            match touch {
                Touch::Database(_) => is_emptied = true,
                Touch::Key(_, _, Fate::Made | Fate::Missed | Fate::Joined | Fate::Kept | Fate::Trimmed | Fate::FieldsEnded) => {}
                Touch::Key(_, key, _) => {
                    if let Some(held) = &mut held {
                        let readers = self.tracking.forget(key).into_iter().flat_map(|(_, clients)| clients);
                        let contents = readers.map(|client| Content::Invalidation { client, is_own: author == Some(client) });
                        let contents = contents.chain(self.tracking.prefix_matches(key, author).map(Content::Broadcast));
                        held.extend(contents.map(|content| KeyPush { key: key.into(), rank, content }));
                        continue;
                    }
                    if let Some((name, readers)) = self.tracking.forget(key) {
                        let keys: Arc<[Name]> = Arc::new([name]);
                        for client in readers {
                            self.send_invalidation(client, Some(keys.clone()), Concern::Read { is_own: author == Some(client) });
                        }
                    }
                    self.tracking.match_prefixes(key, author);
                }
            }
        }
        if is_emptied {
            self.invalidate_all();
        }
        if self.tracking.is_idle() {
            self.update_key_hooks();
        }
    }

    /// Invalidates everything that this core's clients have cached. Each core does this when it flushes a database.
    pub(crate) fn invalidate_all(&mut self) {
        self.tracking.clear();
        let clients: Vec<ConnId> = self.clients.iter().filter(|conn| conn.modes.has(Modes::CACHES)).map(|conn| conn.id).collect();
        clients.into_iter().for_each(|id| self.on_invalidation(id, None, Concern::Read { is_own: false }));
    }

    /// Invalidates the selected keys. O(n) in the tracked keys.
    pub(crate) fn invalidate_matching(&mut self, select: impl Fn(&[u8]) -> bool) {
        for name in self.tracking.matching(select) {
            let Some((name, clients)) = self.tracking.forget(&name) else { continue };
            let keys: Arc<[Name]> = Arc::new([name]);
            clients.into_iter().for_each(|client| self.send_invalidation(client, Some(keys.clone()), Concern::Read { is_own: false }));
        }
    }

    /// Invalidates everything that broadcast clients have cached. Which keys they have read is not recorded.
    pub(crate) fn invalidate_broadcast_clients(&mut self) {
        for client in self.tracking.broadcast_clients() {
            self.send_invalidation(client, None, Concern::Listens { is_own: false });
        }
    }

    pub(crate) fn send_invalidation(&mut self, client: TrackingClient, keys: Invalidation, concern: Concern) {
        let target = match self.shared.interest.tracking.redirect_of(client) {
            Some((_, filter)) if !filter.accepts(&keys, concern) => return,
            redirect => redirect.map(|(target, _)| target),
        };
        let core = target.unwrap_or(client).core;
        // Invalidations cannot be dropped. If the core is far behind, invalidate everything, which takes no memory for key names.
        let keys = keys.filter(|_| self.mesh.push_bytes(core) <= WAITING_BYTES_MAX);
        let bytes = bytes_of(&keys);
        let message = match target {
            Some(target) => MeshMessage::Redirected(target.conn, client, keys),
            None => MeshMessage::Stale(client.conn, keys, concern),
        };
        self.send_push(core, message, bytes);
    }

    /// Delivers an invalidation for a client of this core.
    pub(crate) fn on_invalidation(&mut self, id: ConnId, keys: Invalidation, concern: Concern) {
        let me = TrackingClient { core: self.id, conn: id };
        let Some(conn) = self.connection(id) else { return };
        let Some(caching) = conn.caching.as_deref().filter(|caching| caching.filter().accepts(&keys, concern)) else { return };
        let (redirect, proto) = (caching.redirect, conn.proto);
        match redirect {
            Some((_, target)) => {
                let bytes = bytes_of(&keys);
                self.send_push(target.core, MeshMessage::Redirected(target.conn, me, keys), bytes);
            }
            None if proto == Proto::Resp3 => self.push_to(id, |reply| invalidate(&keys, reply)),
            // RESP2 has no push messages.
            None => {}
        }
    }

    /// Delivers a redirected invalidation to its target on this core.
    pub(crate) fn take_redirected(&mut self, id: ConnId, from: TrackingClient, keys: Invalidation) {
        match self.connection(id).map(|conn| (conn.proto, conn.modes.has(Modes::LISTENER))) {
            None => self.send_push(from.core, MeshMessage::RedirectLost(from.conn), 0),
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
    pub(crate) fn take_redirect_lost(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else { return };
        let proto = conn.proto;
        let Some(caching) = conn.caching.as_mut() else { return };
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
        let Some(conn) = self.connection(id) else { return };
        let (proto, class) = (conn.proto, conn.class());
        let mut bytes = Vec::new();
        write(&mut Reply::new(&mut bytes, proto));
        // Backpressure cannot slow down pushes, so a client without an output limit gets the pub/sub limit.
        let settings = &self.executor.settings;
        let bytes_max = match settings.output_limit(class).hard_bytes {
            0 => settings.output_limit(ClientClass::Pubsub).hard_bytes,
            hard_bytes => hard_bytes,
        };
        let message = Message::new(bytes, &self.pubsub.message_bytes);
        let Core { clients, pubsub, .. } = self;
        let conn = clients.get_mut(id).expect("the connection was just found");
        if !pubsub.enqueue(conn, &message, PushKind::Invalidation, bytes_max) {
            self.close_over_limit(vec![id]);
        }
    }

    /// Disables a client's tracking. Its keys leave the table when they next change.
    pub(crate) fn stop_tracking(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else { return };
        let Some(caching) = conn.caching.take() else { return };
        conn.modes.set(Modes::CACHES, false);
        self.tracking.clients -= 1;
        let client = TrackingClient { core: self.id, conn: id };
        self.shared.interest.tracking.set_redirect(client, None);
        if caching.is_broadcast {
            for core in self.placement.cores() {
                self.send_message(core, Channel::Ask, MeshMessage::Listen(client, Vec::new()));
            }
        }
        self.update_key_hooks();
    }

    /// Enables or changes a client's tracking. Broadcast clients are registered separately, by a scatter-gather to every core.
    pub(crate) fn start_tracking(&mut self, id: ConnId, caching: TrackingOptions) {
        let Some(conn) = self.clients.get_mut(id) else { return };
        let shared = &self.shared.interest.tracking;
        shared.set_redirect(TrackingClient { core: self.id, conn: id }, caching.redirect.map(|(_, target)| (target, caching.filter())));
        let is_new = conn.caching.replace(Box::new(TrackingOptions { _in_use: Some(shared.in_use.clone()), ..caching })).is_none();
        conn.modes.set(Modes::CACHES, true);
        self.tracking.clients += usize::from(is_new);
        self.update_key_hooks();
    }

    /// Registers the broadcast prefixes of a client on any core. An empty list unregisters it.
    pub(crate) fn on_broadcast_prefixes(&mut self, client: TrackingClient, prefixes: &[Box<[u8]>]) {
        if prefixes.is_empty() {
            self.tracking.remove_broadcast_client(client);
        } else {
            self.tracking.listen(client, prefixes);
        }
        self.update_key_hooks();
    }
}

fn bytes_of(keys: &Invalidation) -> usize {
    keys.as_deref().unwrap_or_default().iter().map(|key| key.len()).sum()
}
