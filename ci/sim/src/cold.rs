//! Runs any simulation with every value on disk: for one test with [`with_all_cold`], or for all
//! with `COREWHEEL_SIM_COLD=1`. [`with_all_compressed`] and `COREWHEEL_SIM_COMPRESSED=1` compress
//! every value instead.

use config::settings::Settings;
use std::cell::Cell;

thread_local! {
    static IS_ALL_COLD: Cell<bool> = Cell::new(std::env::var_os("COREWHEEL_SIM_COLD").is_some());
    static IS_ALL_COMPRESSED: Cell<bool> =
        Cell::new(std::env::var_os("COREWHEEL_SIM_COMPRESSED").is_some());
}

/// Calls `simulate`, whose servers compress every value.
pub fn with_all_compressed<T>(simulate: impl FnOnce() -> T) -> T {
    let before = IS_ALL_COMPRESSED.replace(true);
    let result = simulate();
    IS_ALL_COMPRESSED.set(before);
    result
}

/// Calls `simulate`, whose servers spill every value if they have a data directory.
pub fn with_all_cold<T>(simulate: impl FnOnce() -> T) -> T {
    let before = IS_ALL_COLD.replace(true);
    let result = simulate();
    IS_ALL_COLD.set(before);
    result
}

pub(crate) fn is_all_cold() -> bool {
    IS_ALL_COLD.get()
}

/// Sets `disk-limit`, which `CONFIG SET` cannot.
pub fn set_disk_limit(settings: &mut Settings, bytes: u64) {
    // The first call wins, so that a test's own limit outlasts `configure`.
    settings.disk_limit.get_or_insert(bytes);
}

/// Adapts the settings of a server that is about to start.
pub(crate) fn configure(settings: &mut Settings) {
    if IS_ALL_COMPRESSED.get() {
        let all = "all".parse().expect("it is a mode");
        settings.value_compression = Some(all);
    }
    if IS_ALL_COLD.get() {
        set_disk_limit(settings, 64 << 20);
        settings.spills_all = true;
    }
}
