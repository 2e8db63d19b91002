//! Connects a server's cluster backups to the backup tool.

use config::settings::Settings;
use engine::groups::backup::BackupStep;
use engine::shared_state::SharedState;
use std::sync::Arc;
use tools::backup::cluster::{back_up_group, write_manifest};

/// Lets a server that has `--backup-to` take part in cluster backups.
pub(crate) fn enable(shared: &SharedState, settings: &Settings) {
    let store = settings
        .startup
        .backup_to
        .clone()
        .filter(|store| !store.is_empty());
    let Some((store, dir)) = store.zip(settings.dir.clone()) else {
        return;
    };
    shared
        .groups
        .backups
        .set_runner(Arc::new(move |step| match step {
            BackupStep::Group(name) => back_up_group(&dir, &store, &name),
            BackupStep::Manifest(groups, point) => write_manifest(&store, groups, point),
        }));
}
