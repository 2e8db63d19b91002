//! Warnings about a valid configuration that may not do what its author expects.

use super::ConfigSources;
use crate::config::redis_conf::directives::without_effect;
use crate::config::settings::Settings;
use std::collections::BTreeSet;

pub(super) fn collect(settings: &Settings, sources: &ConfigSources) -> Vec<String> {
    let mut warnings = Vec::new();
    let ignored: BTreeSet<&str> = without_effect().filter(|name| sources.get(name).is_some()).collect();
    if !ignored.is_empty() {
        warnings.push(format!("these Redis directives have no effect: {}", Vec::from_iter(ignored).join(", ")));
    }
    let is_set_to = |name, value| sources.get(name).is_some() && settings.value(name).as_deref() == Some(value);
    let has_wal = settings.ladder().logs();
    let differences = [
        (
            sources.text("hide-user-data-from-log").is_some_and(|value| value.eq_ignore_ascii_case("yes")),
            "hide-user-data-from-log: recovery and replication errors may still name keys; restrict access to the log",
        ),
        (
            sources.has_redis_conf() && settings.dir.is_none() && !is_set_to("save", ""),
            "nothing is persisted because dir is not set; Redis would save snapshots in the working directory",
        ),
        (
            is_set_to("stop-writes-on-bgsave-error", "yes") && !has_wal && !settings.save.is_empty(),
            "stop-writes-on-bgsave-error: writes continue after a failed snapshot; set appendonly yes, or monitor rdb_last_bgsave_status",
        ),
        (
            is_set_to("aof-load-truncated", "no") && has_wal,
            "aof-load-truncated: a torn, unsynced WAL tail is always discarded; missing synced data always prevents startup",
        ),
    ];
    warnings.extend(differences.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned()));
    let redis_data = ["dbfilename", "appenddirname", "appendfilename"].map(|name| Some(settings.dir.as_ref()?.join(sources.text(name)?)));
    for path in redis_data.into_iter().flatten().filter(|path| path.exists() && Some(path) != settings.dir.as_ref()) {
        warnings.push(format!("Redis data in {} is not loaded at startup; use `corewheel import`", path.display()));
    }
    for (name, password) in [("requirepass", &settings.password), ("masterauth", &settings.origin_password)] {
        if password.as_ref().is_some_and(|password| password.bytes().trim_ascii() != password.bytes()) {
            warnings.push(format!("{name}: the password has leading or trailing whitespace, which counts as part of it"));
        }
    }
    warnings
}
