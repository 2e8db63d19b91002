//! Creates the [`Instance`], and gives the lower layers their callbacks.

use std::sync::Arc;

use sql_storage::Storage;

use super::maintainer;
use crate::evaluation::Instance;
use crate::evaluation::callbacks::Callbacks;
use crate::evaluation::instance::InstanceConfig;
use crate::evaluation::query::engine::QueryEngine;
use crate::statements::routines;

impl Instance {
    /// Does no I/O.
    pub fn new(
        storage: Storage,
        engine: Arc<dyn QueryEngine>,
        config: InstanceConfig,
    ) -> Arc<Self> {
        let callbacks = Callbacks {
            new_routine_runner: routines::new_runner,
            spawn_maintainer: maintainer::spawn,
        };
        Self::with_callbacks(storage, engine, callbacks, config)
    }
}
