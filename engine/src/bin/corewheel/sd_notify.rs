//! Status notifications for systemd; see `sd_notify(3)`.

use engine::shared_state::SharedState;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

/// Polling interval while the data set loads.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Sends a notification such as `STOPPING=1`, on a best-effort basis.
pub(crate) fn notify(what: &str) {
    let Some(place) = std::env::var("NOTIFY_SOCKET")
        .ok()
        .filter(|place| !place.is_empty())
    else {
        return;
    };
    let address = match place.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&place),
    };
    let sent = address
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(what.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}

/// Reports loading progress and then readiness from a background thread.
pub(crate) fn notify_when_ready(shared: Arc<SharedState>) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let waiter = std::thread::Builder::new().name("supervisor".to_owned());
    let spawned = waiter.spawn(move || {
        while !shared.loading.is_over() && !shared.is_stopping() {
            let (done, total) = shared.loading.progress();
            notify(&format!(
                "STATUS=loading the data set, {} % done",
                done.min(total) * 100 / total.max(1)
            ));
            std::thread::sleep(POLL_INTERVAL);
        }
        notify("READY=1\nSTATUS=serving");
    });
    if spawned.is_err() {
        notify("READY=1");
    }
}
