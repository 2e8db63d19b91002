//! The settings of peer connections that [`Config`] has no fields for.

use crate::peer::greeting::Credentials;
use crate::peer::layers::bandwidth::Budget;
use crate::{Config, Handle};
use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock};

/// Shared secrets, requested for each connection so that they can change without a restart.
pub trait PeerSecrets: Send + Sync {
    /// The secrets that this node accepts. It tries them in this order when it connects.
    fn current(&self) -> Vec<Vec<u8>>;
}

/// [`Config::secret`].
struct FixedSecret(Vec<u8>);

impl PeerSecrets for FixedSecret {
    fn current(&self) -> Vec<Vec<u8>> {
        vec![self.0.clone()]
    }
}

#[derive(Default)]
pub(crate) struct LinkSettings {
    secrets: OnceLock<Arc<dyn PeerSecrets>>,
    sync_budget: OnceLock<Arc<Budget>>,
}

impl LinkSettings {
    pub(crate) fn credentials(&self, config: &Config) -> Credentials {
        let configured = || Some(Arc::new(FixedSecret(config.secret.clone()?)) as _);
        Credentials {
            tls: config.tls.clone(),
            secrets: self.secrets.get().cloned().or_else(configured),
        }
    }

    pub(crate) fn sync_budget(&self) -> Option<Arc<Budget>> {
        self.sync_budget.get().cloned()
    }
}

/// Call these before [`Handle::start`]. Only the first call of each has an effect.
impl Handle {
    /// Replaces [`Config::secret`].
    pub fn use_secrets(&self, secrets: Arc<dyn PeerSecrets>) {
        self.shared.links.secrets.get_or_init(|| secrets);
    }

    /// Limits the total rate of the snapshots and full syncs that this node sends.
    pub fn limit_sync_rate(&self, bytes_per_second: NonZeroU64) {
        let budget = || Arc::new(Budget::new(bytes_per_second));
        self.shared.links.sync_budget.get_or_init(budget);
    }
}
