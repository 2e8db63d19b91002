//! The `MONITOR` feed.
//!
//! A core collects lines during one event-loop iteration and sends them in one message to each core
//! that has a monitor. Lines beyond the size limit, or for a congested core, are dropped and
//! counted. A monitor that does not read is closed by its output limit.

use crate::exec::context::WorkerContext;
use crate::mesh::channels::{Channel, Mesh};
use crate::mesh::message::CoreMessage;
use crate::net::clients::Clients;
use crate::net::connection::{Connection, Modes};
use crate::pubsub::Pubsub;
use crate::shared_state::SharedState;
use crate::txn::multi::is_script;
use base::request::Request;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel, Now, Wake};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use std::io::Write;
use std::sync::Arc;
use telemetry::redaction;

/// The limit on one core's feed per event-loop iteration.
const FEED_BYTES_MAX: usize = 1024 * 1024;

/// One core's monitor connections and outgoing feed.
#[derive(Default)]
pub(crate) struct Monitors {
    connections: Vec<ConnId>,
    is_active: bool,
    feed: Vec<u8>,
    lines_dropped: u64,
}

impl Monitors {
    /// Whether any core has a monitor.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(crate) fn set_active(&mut self, is_active: bool) {
        self.is_active = is_active;
    }

    /// This core's monitors.
    pub(crate) fn connections(&self) -> &[ConnId] {
        &self.connections
    }

    pub(crate) fn lines_dropped(&self) -> u64 {
        self.lines_dropped
    }

    pub(crate) fn add(&mut self, id: ConnId, core: CoreId, shared: &SharedState) {
        if !self.connections.contains(&id) {
            self.connections.push(id);
            shared.publish_monitors(core, self.connections.len());
        }
    }

    /// Other cores notice the removal in their next periodic tick.
    pub(crate) fn remove(&mut self, id: ConnId, core: CoreId, shared: &SharedState) {
        if let Some(position) = self.connections.iter().position(|monitor| *monitor == id) {
            self.connections.swap_remove(position);
            shared.publish_monitors(core, self.connections.len());
        }
    }

    /// Adds a client's request to the feed.
    #[cold]
    pub(super) fn record_client<K: Kernel>(
        &mut self,
        cx: &WorkerContext<'_, K>,
        conn: &Connection,
        request: &Request,
    ) {
        let addr = match &cx.executor.settings.unix_socket {
            Some(path) if conn.modes.has(Modes::UNIX) => format!("unix:{}", path.display()),
            _ => conn.peer_text(cx.kernel, &cx.executor.settings),
        };
        self.record(cx.now, &addr, request);
    }

    /// Adds a request from `addr` to the feed.
    #[cold]
    pub(crate) fn record(&mut self, now: Now, addr: &str, request: &Request) {
        let flags = COMMANDS_BY_NUMBER[usize::from(request.command)].flags;
        if flags.has(Flags::ADMIN) || (flags.has(Flags::SKIP_MONITOR) && !is_script(request)) {
            return;
        }
        if self.feed.len() > FEED_BYTES_MAX {
            self.lines_dropped += 1;
            return;
        }
        let ms = now.wall.0;
        let us_part = now.wall_us_part;
        let us = ms % 1000 * 1000 + u64::from(us_part);
        let _ = write!(
            self.feed,
            "+{}.{us:06} [{} {addr}]",
            ms / 1000,
            request.db.0
        );
        for argument in redaction::shown(request.command, request.args()) {
            self.feed.push(b' ');
            redaction::quote(&argument, &mut self.feed);
        }
        self.feed.extend_from_slice(b"\r\n");
    }

    /// Sends the collected lines to the other cores that have monitors, and returns them for this
    /// core's.
    #[inline]
    pub(crate) fn broadcast<W: Wake>(
        &mut self,
        mesh: &mut Mesh<W>,
        shared: &SharedState,
    ) -> Option<Arc<[u8]>> {
        if self.feed.is_empty() {
            return None;
        }
        let feed: Arc<[u8]> = std::mem::take(&mut self.feed).into();
        for core in mesh
            .others()
            .filter(|core| shared.monitor_count_of(*core) > 0)
            .collect::<Vec<_>>()
        {
            if mesh.is_congested(core) {
                self.lines_dropped += feed.split(|byte| *byte == b'\n').count() as u64 - 1;
            } else {
                mesh.send(
                    core,
                    Channel::REQUESTS,
                    CoreMessage::MonitorLines(feed.clone()),
                );
            }
        }
        Some(feed)
    }

    /// Delivers lines to this core's monitors. Those on its own port get only its own lines.
    pub(crate) fn deliver(
        &self,
        feed: &[u8],
        is_own: bool,
        clients: &mut Clients,
        pubsub: &Pubsub,
    ) {
        for id in self.connections.iter().copied() {
            // A client still awaiting the reply to `MONITOR` would mistake the first line for it.
            let Some(conn) = clients
                .get_mut(id)
                .filter(|conn| conn.modes.has(Modes::MONITOR))
                .filter(|conn| is_own || !conn.modes.has(Modes::CLUSTER_PORT))
            else {
                continue;
            };
            if conn.modes.has(Modes::ANSWERING) {
                // A line must not split a multi-part reply.
                conn.queue_push(&pubsub.message(feed.to_vec()));
                continue;
            }
            conn.output.extend_from_slice(feed);
            clients.mark_dirty(id);
        }
    }
}
