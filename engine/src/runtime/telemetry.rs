//! Connects request traces and `MONITOR` to this core's connections.

use crate::mesh::message::CoreMessage;
use crate::runtime::core::{Core, context};
use netio::{ConnId, Kernel};

impl<K: Kernel> Core<K> {
    /// Ends the traces of the replies that a connection has sent.
    #[cold]
    pub(crate) fn finish_traces(&mut self, id: ConnId) {
        let Some(conn) = self.clients.get(id) else {
            return self.traces.forget(id);
        };
        for (core, completion) in self
            .traces
            .finish(&context!(self), conn, self.iteration_start_ns)
        {
            self.send_push(core, CoreMessage::TraceCompletion(Box::new(completion)), 0);
        }
    }

    /// Sends the collected `MONITOR` lines to all monitors.
    pub(crate) fn flush_monitor_feed(&mut self) {
        if let Some(feed) = self.monitors.broadcast(&mut self.mesh, &self.shared) {
            self.monitors
                .deliver(&feed, true, &mut self.clients, &self.pubsub);
        }
    }
}
