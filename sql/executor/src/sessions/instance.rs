//! Creates the [`Instance`], and gives the lower layers their callbacks.

use std::sync::Arc;

use sql_storage::Storage;
use sql_types::MemoryPool;

use super::maintainer;
use crate::evaluation::Instance;
use crate::evaluation::callbacks::Callbacks;
use crate::evaluation::instance::Limits;
use crate::evaluation::query::engine::QueryEngine;
use crate::statements::routines;

impl Instance {
    /// Does no I/O.
    pub fn new(storage: Storage, engine: Arc<dyn QueryEngine>, limits: Limits) -> Arc<Self> {
        Self::with_pool(storage, engine, limits, MemoryPool::new(usize::MAX / 2))
    }

    /// Also limits the memory of all sessions together.
    pub fn with_pool(
        storage: Storage,
        engine: Arc<dyn QueryEngine>,
        limits: Limits,
        pool: Arc<MemoryPool>,
    ) -> Arc<Self> {
        let callbacks = Callbacks {
            new_routine_runner: routines::new_runner,
            spawn_maintainer: maintainer::spawn,
        };
        Self::with_callbacks(storage, engine, callbacks, limits, pool)
    }
}
