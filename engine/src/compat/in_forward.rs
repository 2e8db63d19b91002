//! The released entry point of [`crate::cluster::forward`], which takes the whole shared state.

use crate::cluster::forward::listen;
use crate::shared_state::SharedState;
use config::gateway_socket::GatewaySocket;
use std::io;
use std::sync::Arc;

/// Starts the threads that route the gateway's connections.
///
/// # Errors
/// If a socket or a thread cannot be created.
pub fn start(shared: &Arc<SharedState>, gateway: &GatewaySocket) -> io::Result<()> {
    [false, true]
        .into_iter()
        .try_for_each(|is_routed| listen(shared.clone(), gateway.clone(), is_routed))
}
