//! Warns when the namespace evicts. The server does not read an evicted key back, so the next write
//! to it replaces the stored value.

use crate::corewheel::cluster::Cluster;
use crate::corewheel::namespace::Settings;
use crate::error::{Error, Result};
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RISK: &str = "rows can be overwritten: INCR or HSET on an evicted key starts a new value, \
    which replaces the stored one. EXPIRE on an evicted key returns 0 and leaves its row unchanged";

#[derive(Default)]
pub(super) struct EvictionCheck {
    checked_at: Option<Instant>,
    has_warned: bool,
}

impl EvictionCheck {
    /// Checks periodically, since the policy can change at run time or with a failover. Warns once.
    pub(super) fn poll(&mut self, cluster: &mut Cluster) -> Result<()> {
        if self.has_warned
            || self
                .checked_at
                .is_some_and(|time| time.elapsed() < CHECK_INTERVAL)
        {
            return Ok(());
        }
        let namespace = cluster.config.namespace.clone();
        let warning = match Settings::read(cluster) {
            Ok(settings) if settings.evicts => {
                format!(
                    "namespace {namespace} evicts keys, so {RISK}. To prevent that, run: NAMESPACE \
                     CONFIG {namespace} eviction noeviction, or pass --read-through"
                )
            }
            Ok(_) => {
                self.checked_at = Some(Instant::now());
                return Ok(());
            }
            // A sink needs these permissions for nothing else, so it runs without them.
            Err(Error::Fatal(cause)) => {
                format!(
                    "cannot read the eviction policy, which needs +info and +namespace|info \
                     ({cause}). If it evicts, {RISK}"
                )
            }
            Err(error) => return Err(error),
        };
        log!("warning: {warning}");
        self.has_warned = true;
        Ok(())
    }
}
