//! Registers tracking clients and the keys that they read.

use super::{KeysRead, TrackingClient, TrackingOptions, is_tracked_read, keys_read, split_read};
use crate::net::clients::Clients;
use crate::net::connection::Modes;
use crate::pubsub::{Action, Context, Envelope, PubsubMessage};
use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::COMMANDS_BY_NUMBER;
use std::collections::BTreeMap;

impl Clients {
    /// A connection's options, if it has enabled tracking.
    #[inline]
    pub(crate) fn tracking(&self, id: ConnId) -> Option<&TrackingOptions> {
        self.get(id)?.caching.as_deref()
    }

    /// Whether the keys that this request reads must be tracked.
    #[inline]
    pub(crate) fn is_tracked(&self, id: ConnId, request: &Request) -> bool {
        self.tracking(id)
            .is_some_and(|caching| caching.counts(COMMANDS_BY_NUMBER[usize::from(request.command)]))
    }

    /// A connection of `core` as a tracking client, if the reads of its current command are
    /// tracked.
    #[inline]
    pub(crate) fn read_tracker(&self, core: CoreId, id: ConnId) -> Option<TrackingClient> {
        self.tracking(id)?
            .counts_reads()
            .then_some(TrackingClient { core, conn: id })
    }

    /// The keys to track before and after a connection's transaction, apart from those that scripts
    /// read. See [`split_read`].
    #[inline]
    pub(crate) fn tracked_reads(&self, id: ConnId, requests: &[Request]) -> [Vec<Box<[u8]>>; 2] {
        self.tracking(id)
            .map(|caching| split_read(requests, |command| caching.counts(command)))
            .unwrap_or_default()
    }
}

impl<K: Kernel, M: Envelope> Context<'_, K, M> {
    /// Marks a forwarded or waiting request as a tracked read.
    pub(crate) fn mark_tracked(&mut self, to: CoreId, handle: ReplyHandle) {
        self.send(to, PubsubMessage::Tracked(handle));
    }

    /// Tracks keys of this core that a client has read.
    pub(crate) fn remember_keys(&mut self, client: TrackingClient, keys: &[Box<[u8]>]) {
        let was_idle = self.tracking.is_idle();
        keys.iter()
            .for_each(|key| self.tracking.remember(key, client));
        if was_idle {
            self.actions.push(Action::UpdateKeyHooks);
        }
    }

    /// Tracks a local transaction's reads, before its invalidations are sent. A key that it read
    /// and then wrote is invalidated; a key that it only wrote before reading is not.
    pub(crate) fn track_local_reads(&mut self, id: ConnId, requests: &[Request]) {
        let client = TrackingClient {
            core: self.id,
            conn: id,
        };
        let [early, late] = self.clients.tracked_reads(id, requests);
        self.remember_keys(client, &early);
        if !late.is_empty() {
            self.tracking.late.push((client, late));
        }
    }

    /// Call before a tracking client's forwarded transaction runs. Returns the keys to track after
    /// its own invalidations.
    pub(crate) fn track_forwarded_reads(
        &mut self,
        client: TrackingClient,
        requests: &[Request],
    ) -> KeysRead {
        let [early, late] = split_read(requests, is_tracked_read);
        self.remember_keys(client, &early);
        (client, late)
    }

    /// Tracks the deferred reads. Call after the invalidations have been sent.
    pub(crate) fn track_deferred_reads(&mut self) {
        while let Some((client, keys)) = self.tracking.late.pop() {
            self.remember_keys(client, &keys);
        }
    }

    /// Tracks the reads of a command whose keys are still locked. The owners register them before
    /// unlocking.
    pub(crate) fn remember_held(&mut self, id: ConnId, requests: &[Request]) {
        let keys = requests
            .iter()
            .filter(|request| self.clients.is_tracked(id, request))
            .flat_map(keys_read)
            .collect();
        self.remember_on_owners(id, keys);
    }

    /// Tracks a client's reads on the cores that own the keys.
    pub(crate) fn remember_on_owners(&mut self, id: ConnId, keys: Vec<Box<[u8]>>) {
        let client = TrackingClient {
            core: self.id,
            conn: id,
        };
        let mut by_owner: BTreeMap<CoreId, Vec<Box<[u8]>>> = BTreeMap::new();
        for key in keys {
            by_owner
                .entry(self.placement.core_of(Slot::of(&key)))
                .or_default()
                .push(key);
        }
        for (core, keys) in by_owner {
            self.send(core, PubsubMessage::Cached(client, keys));
        }
    }

    /// Enables or changes a client's tracking. Broadcast clients are registered separately, by a
    /// scatter-gather to every core.
    pub(crate) fn start_tracking(&mut self, id: ConnId, caching: TrackingOptions) {
        let Some(conn) = self.clients.get_mut(id) else {
            return;
        };
        let shared = &self.interest.tracking;
        shared.set_redirect(
            TrackingClient {
                core: self.id,
                conn: id,
            },
            caching
                .redirect
                .map(|(_, target)| (target, caching.filter())),
        );
        let is_new = conn
            .caching
            .replace(Box::new(TrackingOptions {
                _in_use: Some(shared.in_use.clone()),
                ..caching
            }))
            .is_none();
        conn.modes.set(Modes::CACHES, true);
        self.tracking.clients += usize::from(is_new);
        self.actions.push(Action::UpdateKeyHooks);
    }

    /// Disables a client's tracking. Its keys leave the table when they next change.
    pub(crate) fn stop_tracking(&mut self, id: ConnId) {
        let Some(conn) = self.clients.get_mut(id) else {
            return;
        };
        let Some(caching) = conn.caching.take() else {
            return;
        };
        conn.modes.set(Modes::CACHES, false);
        self.tracking.clients -= 1;
        let client = TrackingClient {
            core: self.id,
            conn: id,
        };
        self.interest.tracking.set_redirect(client, None);
        if caching.is_broadcast {
            for core in self.placement.cores() {
                self.send(core, PubsubMessage::Listen(client, Vec::new()));
            }
        }
        self.actions.push(Action::UpdateKeyHooks);
    }

    /// Registers further broadcast prefixes of a client on any core. An empty list unregisters it.
    pub(crate) fn on_broadcast_prefixes(&mut self, client: TrackingClient, prefixes: &[Box<[u8]>]) {
        if prefixes.is_empty() {
            self.tracking.remove_broadcast_client(client);
        } else {
            self.tracking.listen(client, prefixes);
        }
        self.actions.push(Action::UpdateKeyHooks);
    }
}
