//! The newest settings, on the board: cores that change them at the same time undo nothing of each other's.

use super::Settings;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};

/// See the head of this file. Empty until something is changed: then all cores still have those of the start.
#[derive(Debug, Default)]
pub struct LatestSettings(Mutex<Option<Arc<Settings>>>);

impl LatestSettings {
    /// The newest; `known` if nothing was changed yet.
    pub fn get(&self, known: &Arc<Settings>) -> Arc<Settings> {
        let Ok(same) = self.change(known, |now| Ok::<_, Infallible>(now.clone()));
        same
    }

    /// Changes them, or leaves them if `change` fails. Whoever does tells all cores.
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
