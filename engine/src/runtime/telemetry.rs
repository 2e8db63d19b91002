//! Connects request traces, `MONITOR` and the audit log to this core's connections.

use crate::exec::audit::record_event;
use crate::mesh::message::MeshMessage;
use crate::net::connection::Modes;
use crate::runtime::core::{Core, context};
use base::request::{ReplyHandle, Request};
use netio::{ConnId, Kernel};
use telemetry::request_trace::TraceSample;

impl<K: Kernel> Core<K> {
    /// Handles the trace sample of a request that another core executed.
    pub(crate) fn on_trace_sample(&mut self, handle: ReplyHandle, sample: TraceSample) {
        let now_ns = self.kernel.stamp_ns();
        let conn = self.clients.get(handle.conn);
        if let Some(conn) = conn {
            self.traces.hear(conn, handle.sequence, sample, now_ns);
        }
    }

    /// Ends the traces of the replies that a connection has sent.
    #[cold]
    pub(crate) fn finish_traces(&mut self, id: ConnId) {
        let Some(conn) = self.clients.get(id) else { return self.traces.forget(id) };
        for (core, completion) in self.traces.finish(&context!(self), conn, self.iteration_start_ns) {
            self.send_push(core, MeshMessage::Fate(Box::new(completion)), 0);
        }
    }

    /// Writes a connection's action and its result to the audit log.
    #[cold]
    pub(crate) fn audit_event(&mut self, id: ConnId, what: Vec<String>, reply: &[u8]) {
        if let Some(conn) = self.clients.get(id) {
            record_event(&context!(self), conn, what, reply);
        }
    }

    /// Sends the collected `MONITOR` lines to all monitors.
    pub(crate) fn flush_monitor_feed(&mut self) {
        if let Some(feed) = self.monitors.broadcast(&mut self.mesh, &self.shared) {
            self.on_monitor_feed(&feed);
        }
    }

    /// Adds a request to the `MONITOR` feed.
    #[cold]
    pub(crate) fn feed_monitors(&mut self, id: ConnId, request: &Request) {
        let Some(conn) = self.clients.get(id) else { return };
        let addr = match &self.executor.settings.unix_socket {
            Some(path) if conn.modes.has(Modes::UNIX) => format!("unix:{}", path.display()),
            _ => conn.peer_text(&self.kernel, &self.executor.settings),
        };
        self.monitors.record(self.now, &addr, request);
    }

    /// Delivers lines to this core's monitors.
    pub(crate) fn on_monitor_feed(&mut self, feed: &[u8]) {
        for id in self.monitors.connections().iter().copied() {
            // A client still awaiting the reply to `MONITOR` would mistake the first line for it.
            let Some(conn) = self.clients.get_mut(id).filter(|conn| conn.modes.has(Modes::MONITOR)) else { continue };
            if conn.modes.has(Modes::ANSWERING) {
                // A line must not split a multi-part reply.
                conn.hear(&self.pubsub.message(feed.to_vec()));
                continue;
            }
            conn.output.extend_from_slice(feed);
            self.clients.mark_dirty(id);
        }
    }
}
