//! System records in a replica set. The first leader logs its configured definitions. From then on
//! the records win over every node's configuration, so that a failover never changes who may do
//! what. The one exception is the user `rescue`.

use super::SharedDefinitions;
use config::settings::Settings;
use persistence::records::catalog::Catalog;
use persistence::records::merge::Baseline;
use persistence::records::{
    CONFIGURED, FORMAT_VERSION, NAMESPACE, SETTING, SystemRecordError, decode, merge, validate,
};
use replication::GroupId;
use shards::number::parse_u64;
use shards::system::Records;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const DATABASES: &[u8] = b"databases";
const HLL_SPARSE_BYTES: &[u8] = b"hll-sparse-max-bytes";
const RESCUE_USER: &[u8] = b"user/rescue";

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

/// The records that a new leader must log because its configuration declares the user `rescue`. The
/// baseline notes the declaration, so that it takes effect once and the user stays deleted
/// afterwards.
pub(super) fn rescue_records(
    stored: &Records,
    configured: &Settings,
    group: Option<GroupId>,
) -> Records {
    let is_copy = group.map_or(configured.joins_cluster(), |group| group != GroupId::FIRST);
    let Some(users) = configured
        .users
        .as_deref()
        .filter(|_| has_had_leader(stored) && !is_copy)
    else {
        return Records::new();
    };
    let noted = [CONFIGURED, RESCUE_USER].concat();
    let is_noted = |now: &[u8]| {
        stored
            .get(&noted)
            .and_then(|value| value.get(1..))
            .is_some_and(|before| users.is_same_definition(RESCUE_USER, before, now))
    };
    let Some(definition) = users
        .declared_definitions()
        .remove(RESCUE_USER)
        .filter(|now| !is_noted(now))
    else {
        return Records::new();
    };
    let value = [&[FORMAT_VERSION][..], &definition].concat();
    let records = Records::from([(RESCUE_USER.to_vec(), value.clone()), (noted, value)]);
    if let Err(error) = validate(&stored.clone().into_iter().chain(records.clone()).collect()) {
        tracing::error!("cannot add the user 'rescue': {error}");
        return Records::new();
    }
    tracing::warn!(
        "adding the user 'rescue' from this node's configuration; delete it once access is restored"
    );
    records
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
            Ok(Arc::new(next))
        })?;
        let has_definitions = configured.users.is_some()
            || configured.password.is_some()
            || configured.namespaces.iter().next().is_some();
        if has_definitions && !self.records.is_restored() {
            tracing::warn!(
                "the replica set's users, password and namespaces override the configured ones; \
                 change them on the leader, or see \"Lost password\" in the manual"
            );
        }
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
