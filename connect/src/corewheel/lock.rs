//! The lock that keeps one connector active. A holder can lose it without noticing, so it must also
//! fence its writes with the token.

use super::cluster::Cluster;
use super::resp::Reply;
use crate::error::{Error, Result};
use signal_hook::consts::{SIGINT, SIGTERM};
use std::cell::Cell;
use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use wire::ArgList;

/// How long a stopping process tries to release its lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The ID of this process's lease, for the signal thread.
static LEASE: Mutex<Option<String>> = Mutex::new(None);

/// Dropping it releases the lock. A process has one at a time.
pub(crate) struct Lock {
    cluster: Cluster,
    lease: String,
    token: String,
    stamps: Cell<u64>,
    /// Ends when the lease is gone, or when `_stop_renewing` is dropped.
    renewer: JoinHandle<()>,
    _stop_renewing: mpsc::Sender<()>,
}

impl Lock {
    /// Waits for as long as another connector holds the lock.
    pub(crate) fn acquire(mut cluster: Cluster, name: &str, ttl: Duration) -> Result<Lock> {
        let grant = ArgList::of(&["LEASE.GRANT", &ttl.as_millis().to_string()]);
        let lease = cluster
            .retry(|cluster| cluster.call_lock_service(&grant))?
            .item(1)
            .text()
            .to_owned();
        *LEASE.lock().expect("no holder panics") = Some(lease.clone());
        let (_stop_renewing, stopped) = mpsc::channel();
        let renewer = thread::spawn({
            let mut cluster = cluster.clone();
            let lease = lease.clone();
            move || {
                while stopped.recv_timeout(ttl / 4) == Err(RecvTimeoutError::Timeout)
                    && renew(&mut cluster, &lease).is_ok()
                {}
            }
        });
        let mut lock = Lock {
            cluster,
            lease,
            token: String::new(),
            stamps: Cell::new(0),
            renewer,
            _stop_renewing,
        };
        let acquire = ArgList::of(&["LOCK.ACQUIRE", name, &lock.lease, "BLOCK", "1000", "STAY"]);
        for attempt in 0u64.. {
            match lock
                .cluster
                .retry(|cluster| cluster.call_lock_service(&acquire))?
            {
                Reply::Null if attempt == 0 => {
                    log!("standing by: another connector holds the lock")
                }
                Reply::Null => {}
                reply => {
                    lock.token = reply.item(2).text().to_owned();
                    break;
                }
            }
        }
        log!("active with fencing token {}", lock.token);
        Ok(lock)
    }

    /// A unique mark for a write: `TOKEN-LEASE NUMBER`. It includes the lease, because a server
    /// that has lost its data repeats tokens.
    pub(crate) fn next_stamp(&self) -> String {
        format!(
            "{}-{} {}",
            self.token,
            self.lease,
            self.stamps.replace(self.stamps.get() + 1)
        )
    }

    /// Asks the server whether the lock is still held.
    pub(crate) fn verify(&self) -> Result<()> {
        renew(&mut self.cluster.clone(), &self.lease)
    }

    /// Fails if a renewal has shown that the lock is lost.
    pub(crate) fn check(&self) -> Result<()> {
        if self.renewer.is_finished() {
            Err(Error::Fenced("the lock was lost".into()))
        } else {
            Ok(())
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        revoke(
            self.cluster.clone(),
            LEASE.lock().expect("no holder panics").take(),
        );
    }
}

/// Makes `SIGTERM` and `SIGINT` release the lock and exit. A connector tolerates a crash at any
/// point, so nothing else needs to finish.
pub(crate) fn release_on_signal(cluster: Cluster) -> Result<()> {
    let mut signals = signal_hook::iterator::Signals::new([SIGTERM, SIGINT])?;
    thread::spawn(move || {
        signals.forever().next();
        log!("stopping");
        // Holding the mutex keeps the main thread from taking the lock again.
        let mut lease = LEASE.lock().expect("no holder panics");
        revoke(cluster, lease.take());
        std::process::exit(0);
    });
    Ok(())
}

fn renew(cluster: &mut Cluster, lease: &str) -> Result<()> {
    cluster
        .retry(|cluster| cluster.call_lock_service(&ArgList::of(&["LEASE.RENEW", lease])))
        .map(drop)
}

/// If this fails, the lease expires.
fn revoke(mut cluster: Cluster, lease: Option<String>) {
    let Some(lease) = lease else { return };
    let (done, finished) = mpsc::channel();
    thread::spawn(move || {
        done.send(
            cluster.retry(|cluster| {
                cluster.call_lock_service(&ArgList::of(&["LEASE.REVOKE", &lease]))
            }),
        )
    });
    let _ = finished.recv_timeout(RELEASE_TIMEOUT);
}
