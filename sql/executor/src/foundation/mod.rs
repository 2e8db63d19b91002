//! The lowest layer: what needs neither a catalog nor a session.

pub(crate) mod interrupt;
pub(crate) mod layout;
pub(crate) mod offload;
pub(crate) mod settings;
pub(crate) mod short;

/// Locks a mutex whose data stays usable if another session panicked.
pub(crate) fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
