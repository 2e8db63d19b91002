//! Maps Redis's `appendonly`, `appendfsync` and `save` to `durability` and `snapshot-interval-s`.

use super::Settings;
use crate::durability::{DurabilityPolicy, Level};
use crate::namespaces::Namespace;

pub(super) fn set_save(settings: &mut Settings, text: &str) -> Result<(), String> {
    let numbers: Option<Vec<u32>> = text
        .split_ascii_whitespace()
        .map(|word| word.parse().ok())
        .collect();
    let Some(numbers) = numbers.filter(|numbers| numbers.len().is_multiple_of(2)) else {
        return Err("Invalid save parameters".into());
    };
    // The WAL covers the time between snapshots, so use the rule with the fewest changes.
    match numbers.as_chunks::<2>().0.iter().min_by_key(|pair| pair[1]) {
        None if settings.save.is_empty() => {}
        // Snapshots are still needed to truncate the WAL.
        None => settings.snapshot_interval_s = Settings::default().snapshot_interval_s,
        Some([0, _]) => return Err("Invalid save parameters".into()),
        Some(_) if settings.dir.is_none() => {
            return Err("snapshots require a data directory; start the server with --dir".into());
        }
        Some(pair) => settings.snapshot_interval_s = pair[0],
    }
    settings.save = numbers
        .iter()
        .map(u32::to_string)
        .collect::<Vec<_>>()
        .join(" ");
    Ok(())
}

pub(super) fn set_durability_policy(
    settings: &mut Settings,
    policy: DurabilityPolicy,
) -> Result<(), String> {
    if settings.dir.is_none() && policy.logs() {
        return Err("persistence requires a data directory; start the server with --dir".into());
    }
    settings.check_async_durability(policy.levels())?;
    if let Some(db) = policy.db_max().filter(|db| db.0 >= settings.db_count) {
        return Err(format!("there is no namespace {}", db.0));
    }
    let own = |namespace: &&Namespace| {
        namespace
            .durability
            .is_some_and(|own| own != policy.level(namespace.db))
    };
    if let Some(named) = settings
        .namespaces
        .iter()
        .filter(|namespace| policy.names(namespace.db))
        .find(own)
    {
        return Err(format!(
            "namespace {} overrides the durability level; see NAMESPACE CONFIG {}",
            named.title(),
            named.db.0
        ));
    }
    settings.durability = Some(policy);
    Ok(())
}

pub(super) fn set_appendonly(settings: &mut Settings, text: &str) -> Result<(), String> {
    match (text == "yes", settings.durability_policy().logs()) {
        (true, false) => {
            set_durability_policy(settings, DurabilityPolicy::of(settings.level_logged))
        }
        (false, true) => set_durability_policy(settings, DurabilityPolicy::of(Level::None)),
        _ => Ok(()),
    }
}

/// The closest `appendfsync` value.
pub(super) fn appendfsync_of(level: Level) -> &'static str {
    match level {
        Level::Batch => "always",
        Level::Every { .. } | Level::Periodic { ms: ..=1000 } => "everysec",
        Level::Periodic { .. } | Level::None => "no",
    }
}

pub(super) fn set_appendfsync(settings: &mut Settings, word: &str) -> Result<(), String> {
    let level = match word {
        "always" => Level::Batch,
        "no" => Level::Periodic { ms: 30_000 },
        _ => Level::Periodic { ms: 1000 },
    };
    // Only `appendonly` enables the WAL.
    if settings.durability_policy().logs()
        && appendfsync_of(settings.durability_policy().default_level()) != word
    {
        set_durability_policy(settings, DurabilityPolicy::of(level))?;
    }
    settings.level_logged = level;
    Ok(())
}
