//! Connections from the gateway.

use crate::net::connection::{Connection, Modes};

impl Connection {
    /// Whether this is an authenticated gateway connection.
    pub(crate) fn is_gateway(&self) -> bool {
        self.modes.has(Modes::GATEWAY)
    }

    /// Whether the request size limits for authenticated clients apply. They always do for the
    /// gateway, where a request with bad credentials shares the connection with other clients'
    /// requests.
    pub(crate) fn is_known(&self) -> bool {
        self.authenticated || self.is_gateway()
    }

    /// Whether this connection to the gateway socket has yet to present the secret. Any local
    /// process can connect.
    pub(crate) fn awaits_gateway_secret(&self) -> bool {
        self.modes.has(Modes::DOOR) && !self.is_gateway()
    }

    /// The address of the client that the gateway is proxying.
    pub(crate) fn origin(&self) -> Option<&str> {
        self.names
            .as_ref()
            .map(|names| names.origin.as_str())
            .filter(|origin| self.is_gateway() && !origin.is_empty())
    }
}
