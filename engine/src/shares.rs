//! The server-wide resources that tenants share, and their metrics. See [`shards::share`].

use replication::GroupId;
use shards::share::{Shares, Usage};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use telemetry::prometheus::{Scrape, catalog};

/// The accounts that all cores use.
pub(crate) struct ServerShares {
    /// Connections, within `maxclients`.
    pub(crate) clients: Shares,
    /// The source of the scripts from `SCRIPT LOAD`.
    pub(crate) script_bytes: Shares,
    /// The unread rows of search cursors.
    pub(crate) cursor_bytes: Shares,
    pub(crate) group_calls: GroupCalls,
}

/// Clients' commands in progress on each group of a sharded cluster.
#[derive(Clone, Default)]
pub(crate) struct GroupCalls(Arc<Mutex<BTreeMap<GroupId, Shares>>>);

impl GroupCalls {
    const NAME: &str = "group-calls";

    pub(crate) fn of(&self, group: GroupId) -> Shares {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(group)
            .or_insert_with(|| Shares::new(Self::NAME))
            .clone()
    }

    fn report(&self) -> ShareReport {
        let usages: Vec<Usage> = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .map(Shares::usage)
            .collect();
        (
            Self::NAME.into(),
            usages.iter().map(|usage| usage.used).sum(),
            usages.iter().map(|usage| usage.limited).sum(),
        )
    }
}

/// A resource's name, the units in use, and the requests that were refused or delayed.
pub(crate) type ShareReport = (String, u64, u64);

impl Default for ServerShares {
    fn default() -> ServerShares {
        ServerShares {
            clients: Shares::new("client-connections"),
            script_bytes: Shares::new("script-bytes"),
            cursor_bytes: Shares::new("search-cursor-bytes"),
            group_calls: GroupCalls::default(),
        }
    }
}

impl ServerShares {
    /// Adds the metrics of these resources and of the gateway's.
    pub(crate) fn collect(&self, mut reports: Vec<ShareReport>, out: &mut Scrape) {
        reports.extend(
            [&self.clients, &self.script_bytes, &self.cursor_bytes]
                .map(Shares::usage)
                .map(|usage| (usage.name.into(), usage.used, usage.limited)),
        );
        reports.push(self.group_calls.report());
        out.add_each(
            catalog::SHARE_USED,
            reports.iter().map(|(name, used, _)| (name, *used)),
        );
        out.add_each(
            catalog::SHARE_LIMITED_TOTAL,
            reports.iter().map(|(name, _, limited)| (name, *limited)),
        );
    }
}
