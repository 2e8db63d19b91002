//! Hands the [run-time changes of settings](config::baseline) to the new process.
//!
//! They are part of the old process's last message, so they include a `CONFIG SET` during the data
//! transfer.

use config::baseline::{RuntimeChange, SettingsBaseline};
use config::settings::Settings;
use engine::net::hot_restart::RestartMessage;
use engine::runtime::server::Server;
use engine::shared_state::SharedState;
use netio::fd_passing::MESSAGE_BYTES_MAX;
use shards::PackLimits;
use std::convert::Infallible;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use telemetry::logging;
use upstream::{Answer, Peer};

/// Fails if the changes would not fit in the message.
pub(super) fn check_size(shared: &SharedState, running: &Settings) -> Result<(), String> {
    if encode(u64::MAX, &changes_in(shared, running)).len() > MESSAGE_BYTES_MAX {
        return Err(format!(
            "the settings that were changed at run time exceed {MESSAGE_BYTES_MAX} bytes; save \
             them with CONFIG REWRITE"
        ));
    }
    Ok(())
}

/// Encodes the old process's last message.
pub(super) fn encode_ended(shared: &SharedState, running: &Settings) -> Vec<u8> {
    let mut changes = changes_in(shared, running);
    changes.sort_by_key(|change| change.value.len());
    loop {
        let message = encode(shared.succession.final_offset(), &changes);
        if message.len() <= MESSAGE_BYTES_MAX {
            return message;
        }
        // A value has grown since `check_size`, and it is too late to cancel the restart.
        let longest = changes.pop().expect("a message without settings fits");
        tracing::error!(
            "hot restart: cannot keep the run-time value of {}: it is too long",
            longest.name
        );
    }
}

fn changes_in(shared: &SharedState, running: &Settings) -> Vec<RuntimeChange> {
    shared
        .settings_baseline
        .get()
        .expect("it is set before signals are handled")
        .changes_in(running)
}

fn encode(final_offset: u64, changes: &[RuntimeChange]) -> Vec<u8> {
    serde_json::to_vec(&RestartMessage::Ended {
        said: final_offset,
        settings: changes.to_vec(),
    })
    .expect("strings serialize to JSON")
}

/// With a data directory, the changes arrive before the data is loaded.
pub(super) fn apply_before_start(
    baseline: &SettingsBaseline,
    changes: &[RuntimeChange],
    settings: &mut Settings,
) {
    baseline.apply(changes, settings);
    logging::switch(settings.logging.clone());
    logging::hide_user_data(settings.hides_user_data);
}

/// Without a data directory, the data arrives before the changes. A replica evicts nothing, but
/// with lower thresholds it would unpack collections, which could then exceed `maxmemory`. So this
/// reads the old process's thresholds over the replication connection.
pub(super) fn running_pack_limits(
    replication: &OwnedFd,
    configured: &Settings,
) -> Result<PackLimits, String> {
    const REQUEST: [&[u8]; 6] = [
        b"CONFIG",
        b"GET",
        b"*-max-listpack-*",
        b"set-max-intset-entries",
        b"stream-node-max-*",
        b"hll-sparse-max-bytes",
    ];
    let socket = replication
        .try_clone()
        .map_err(|error| format!("cannot duplicate a socket: {error}"))?;
    let mut previous = Peer::over(UnixStream::from(socket), "previous process");
    let Answer::Array(words) = previous
        .demand(&REQUEST)
        .map_err(|error| error.to_string())?
    else {
        return Err(previous.nonsense().to_string());
    };
    let mut pairs = Vec::new();
    for pair in words.chunks(2) {
        let [Answer::Bulk(name), Answer::Bulk(value)] = pair else {
            return Err(previous.nonsense().to_string());
        };
        pairs.push((
            String::from_utf8_lossy(name).into_owned(),
            String::from_utf8_lossy(value).into_owned(),
        ));
    }
    Ok(configured.changed(&pairs)?.pack_limits)
}

/// Applies the changes to a server that still replicates from the old process. Its workers adopt
/// them with the promotion.
pub(super) fn apply_before_promotion(
    baseline: &SettingsBaseline,
    changes: &[RuntimeChange],
    configured: PackLimits,
    server: &mut Server,
) {
    let change = |now: &Arc<Settings>| {
        let mut next = Settings {
            pack_limits: configured,
            ..Settings::clone(now)
        };
        baseline.apply(changes, &mut next);
        // Only the promotion may end the replication.
        next.origin.clone_from(&now.origin);
        crate::fit_descriptors(&mut next);
        Ok::<_, Infallible>(Arc::new(next))
    };
    let Ok(settings) = server.shared.settings.change(&server.settings, change);
    server.settings = settings;
}
