//! The background thread that measures resident memory and makes the global allocator return free pages.
//!
//! mimalloc purges only from inside allocation calls, so an idle server would otherwise keep freed memory indefinitely.

use super::resident_bytes;
use crate::shared_state::SharedState;
use mimalloc as _;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Waste is the minimum of this many samples, so that short-lived buffers start no defragmentation.
const SAMPLE_COUNT: usize = 4;

// SAFETY: this matches the declaration in `mimalloc.h`, and any thread may call the function at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Starts the thread. It ends when the server's state is dropped.
pub(crate) fn start(shared: &Arc<SharedState>) -> io::Result<()> {
    let shared = Arc::downgrade(shared);
    let run = move || {
        let mut samples = [0; SAMPLE_COUNT];
        while let Some(shared) = shared.upgrade() {
            // A forced purge also takes pages that were about to be reused, so it only follows defragmentation.
            mi_collect(shared.defrag.take_purge());
            samples.rotate_right(1);
            samples[0] = resident_bytes().saturating_sub(shared.memory_bytes());
            shared.defrag.publish_sample(samples.into_iter().min().unwrap_or(0));
            drop(shared);
            thread::sleep(SAMPLE_INTERVAL);
        }
    };
    thread::Builder::new().name("purge".to_owned()).spawn(run).map(drop)
}

/// Releases the calling thread's empty pages, so that the background thread can purge them.
pub(super) fn release_thread_cache() {
    mi_collect(false);
}
