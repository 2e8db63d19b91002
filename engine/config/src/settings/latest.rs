//! Serializes setting changes, so that concurrent updates from different workers are not lost.

use super::Settings;
use std::sync::{Arc, Mutex, PoisonError};

/// The most recent settings. Empty until the first change.
#[derive(Debug, Default)]
pub struct LatestSettings(Mutex<Option<Arc<Settings>>>);

impl LatestSettings {
    /// The most recent settings, or `known` if nothing has changed.
    pub fn get(&self, known: &Arc<Settings>) -> Arc<Settings> {
        self.hold(known, Arc::clone)
    }

    /// Calls `inspect` with the most recent settings, which cannot change until it returns.
    pub fn hold<T>(&self, known: &Arc<Settings>, inspect: impl FnOnce(&Arc<Settings>) -> T) -> T {
        inspect(
            self.0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .get_or_insert_with(|| known.clone()),
        )
    }

    /// Applies `change` atomically. The caller must broadcast the result to all workers.
    ///
    /// # Errors
    /// Those of `change`.
    pub fn change<E>(
        &self,
        known: &Arc<Settings>,
        change: impl FnOnce(&Arc<Settings>) -> Result<Arc<Settings>, E>,
    ) -> Result<Arc<Settings>, E> {
        let mut newest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let next = change(newest.as_ref().unwrap_or(known))?;
        Ok(newest.insert(next).clone())
    }
}
