//! What the service manager is told, if one listens: that the server serves, loads, or ends. See `sd_notify(3)`.

use engine::shared_state::SharedState;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

/// How often it is looked whether the data is there.
const LOOK: Duration = Duration::from_millis(100);

/// Says something, such as `STOPPING=1`. Nobody may listen, and nobody need care if it fails.
pub(crate) fn tell(what: &str) {
    let Some(place) = std::env::var("NOTIFY_SOCKET").ok().filter(|place| !place.is_empty()) else { return };
    let address = match place.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&place),
    };
    let sent = address.and_then(|address| UnixDatagram::unbound()?.send_to_addr(what.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::debug!(%error, "the service manager did not hear us");
    }
}

/// Says when clients are served. Ends by itself.
pub(crate) fn tell_when_ready(board: Arc<SharedState>) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let waiter = std::thread::Builder::new().name("supervisor".to_owned());
    let spawned = waiter.spawn(move || {
        while !board.loading.is_over() && !board.is_stopping() {
            let (done, total) = board.loading.progress();
            tell(&format!("STATUS=loading the data set, {} % done", done.min(total) * 100 / total.max(1)));
            std::thread::sleep(LOOK);
        }
        tell("READY=1\nSTATUS=serving");
    });
    if spawned.is_err() {
        tell("READY=1");
    }
}
