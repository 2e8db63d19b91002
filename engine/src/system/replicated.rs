//! System records in a replica set. The first leader logs its configured definitions. From then on
//! the records win over every node's configuration, so that a failover never changes who may do
//! what. Only an [edit](persistence::records::edits) of a configuration changes them.

use super::{SharedDefinitions, check_memcached_namespace};
use config::settings::Settings;
use persistence::records::catalog::Catalog;
use persistence::records::merge::Baseline;
use persistence::records::{NAMESPACE, SETTING, SystemRecordError, decode, merge};
use shards::number::parse_u64;
use shards::system::Records;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const DATABASES: &[u8] = b"databases";
const HLL_SPARSE_BYTES: &[u8] = b"hll-sparse-max-bytes";

/// The records of the settings that affect replay.
pub(super) fn setting_records(settings: &Settings) -> Records {
    let values = [
        (DATABASES, usize::from(settings.db_count)),
        (HLL_SPARSE_BYTES, settings.pack_limits.hyperloglog),
    ];
    values
        .into_iter()
        .map(|(name, value)| ([SETTING, name].concat(), value.to_string().into_bytes()))
        .collect()
}

fn stored_setting(stored: &Records, name: &[u8]) -> Option<u64> {
    parse_u64(stored.get(&[SETTING, name].concat())?.get(1..)?)
}

/// Whether a leader has logged these records, rather than a standalone server or nothing.
pub(super) fn has_had_leader(stored: &Records) -> bool {
    stored_setting(stored, DATABASES).is_some()
}

impl SharedDefinitions<'_> {
    /// Publishes the replicated definitions. `configured` holds the startup settings.
    pub(crate) fn follow(
        &self,
        stored: &Records,
        configured: &Arc<Settings>,
    ) -> Result<(), SystemRecordError> {
        self.records.lock().is_logged = false;
        self.follow_level(stored)?;
        if stored.is_empty() {
            return if self.records.is_restored() {
                Ok(())
            } else {
                self.restore(stored, configured)
            };
        }
        let (definitions, baseline) = decode(stored)?;
        if let Some(count) = stored_setting(stored, DATABASES)
            .filter(|count| *count != u64::from(configured.db_count))
        {
            let why = format!(
                "the replica set has {count} databases and this node {}; set `databases` to \
                 {count}",
                configured.db_count
            );
            return Err(SystemRecordError::Invalid(
                [SETTING, DATABASES].concat(),
                why,
            ));
        }
        let (namespaces, acl) = definitions
            .into_iter()
            .partition(|(name, _)| name.starts_with(NAMESPACE));
        let current = self.access.users(configured);
        let unedited = Baseline::default();
        let users = merge::users(acl, &unedited, &unedited, &current, configured)?;
        let namespaces = merge::namespaces(namespaces, &unedited, &unedited, configured)?;
        self.settings.change(configured, |now| {
            let mut next = Settings::clone(now);
            next.set_namespaces(namespaces)
                .map_err(|why| SystemRecordError::Invalid(NAMESPACE.to_vec(), why))?;
            if let Some(bytes) = stored_setting(stored, HLL_SPARSE_BYTES) {
                next.pack_limits.hyperloglog = bytes as usize;
            }
            check_memcached_namespace(&next)?;
            Ok(Arc::new(next))
        })?;
        self.catalog.replace(Catalog::from_records(stored)?);
        self.access.replace(configured, users);
        self.records.lock().baseline = Arc::new(baseline);
        let seen = self.current(configured);
        self.records.commit_users(seen.users.clone());
        self.records.lock().seen = Some(seen);
        self.records.is_restored.store(true, Ordering::Release);
        Ok(())
    }
}
