//! The context of the code that sets up, authenticates and describes connections.

use crate::exec::audit::record_event;
use crate::exec::context::WorkerContext;
use crate::net::clients::Clients;
use crate::net::login::Auth;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};

/// One core's connections and their logins. Its methods run no command and close no connection:
/// they return those to close.
pub(crate) struct Sessions<'a, K> {
    pub(crate) cx: WorkerContext<'a, K>,
    pub(crate) clients: &'a mut Clients,
    pub(crate) auth: &'a mut Auth,
}

impl<K: Kernel> Sessions<'_, K> {
    /// Writes a connection's action and its result to the audit log.
    #[cold]
    pub(crate) fn audit_event(&mut self, id: ConnId, what: Vec<String>, reply: &[u8]) {
        if let Some(conn) = self.clients.get(id) {
            record_event(&self.cx, conn, what, reply);
        }
    }

    /// The address at which this connection's client reaches a core.
    pub(crate) fn node_address(&self, id: ConnId, core: CoreId) -> (String, u16) {
        let host = self
            .cx
            .kernel
            .local_addr(id)
            .map_or_else(|| "127.0.0.1".to_owned(), |addr| addr.ip().to_string());
        let settings = &self.cx.executor.settings;
        let port = settings
            .cluster_port_first
            .map_or(settings.port, |first| first + core.0);
        (host, port)
    }
}
