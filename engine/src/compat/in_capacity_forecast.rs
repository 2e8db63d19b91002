//! Released functions of `memory` that take the whole shared state.

use crate::shared_state::SharedState;
use config::settings::Settings;
use std::sync::Arc;

/// Starts the capacity forecast's sampling thread, which exits when the server stops.
///
/// # Errors
/// If the thread cannot be started.
pub fn watch(shared: Arc<SharedState>, settings: &Settings) -> std::io::Result<()> {
    crate::memory::capacity_forecast::start(shared, settings)
}
