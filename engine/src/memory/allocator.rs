//! The global allocator, and the background thread that measures resident memory and makes it
//! return free pages.
//!
//! mimalloc purges only from inside allocation calls, so an idle server would otherwise keep freed
//! memory indefinitely.

use super::Server;
use base::host_memory::{available_bytes, resident_bytes};
use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Waste is the minimum of this many samples, so that short-lived buffers start no defragmentation.
const SAMPLE_COUNT: usize = 4;

/// Above the first share of the available memory, samples are frequent. Above the second,
/// defragmentation is urgent.
const FAST_SAMPLE_PERCENT: u64 = 85;
const URGENT_PERCENT: u64 = 90;
const FAST_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// How long freed pages stay resident, so that the next burst of large values need not fault them
/// in again. The second applies above [`FAST_SAMPLE_PERCENT`].
const PURGE_DELAY_MS: c_long = 10_000;
const SCARCE_PURGE_DELAY_MS: c_long = 1000;
/// `mi_option_purge_delay`.
const OPTION_PURGE_DELAY: c_int = 15;
/// `mi_option_arena_purge_mult`. mimalloc multiplies the delay by it.
const OPTION_PURGE_DELAY_FACTOR: c_int = 24;

// SAFETY: these match the declarations in `mimalloc.h`, and any thread may call the functions at
// any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_malloc(size: usize) -> *mut u8;
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// mimalloc, without its slower aligned entry point where the alignment is that of every block.
pub struct Allocator;

// SAFETY: every block of mimalloc is aligned to a word, and may be freed or resized whichever
// function allocated it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= size_of::<usize>() {
            mi_malloc(layout.size())
        } else {
            // SAFETY: the contract is the same, here and below.
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}

impl Allocator {
    /// Returns all free pages to the kernel at once.
    pub fn purge() {
        mi_collect(true);
    }
}

/// Starts the thread. It ends when the server's state is dropped.
pub(crate) fn start(shared: &Arc<impl Server>) -> io::Result<()> {
    limit_free_c_memory();
    let shared = Arc::downgrade(shared);
    let run = move || {
        let mut samples = [0; SAMPLE_COUNT];
        let available = available_bytes();
        let mut is_scarce = false;
        while let Some(shared) = shared.upgrade() {
            // A forced purge also takes pages that were about to be reused, so it only follows
            // defragmentation or a new shortage.
            mi_collect(shared.defrag().take_purge());
            samples.rotate_right(1);
            let resident = resident_bytes();
            samples[0] = resident.saturating_sub(shared.used_bytes());
            let is_urgent = resident > available / 100 * URGENT_PERCENT;
            shared.defrag().publish_sample(
                if is_urgent {
                    samples[0]
                } else {
                    samples.into_iter().min().unwrap_or(0)
                },
                is_urgent,
            );
            drop(shared);
            let was_scarce =
                std::mem::replace(&mut is_scarce, set_purge_delay(resident, available));
            if is_scarce && !was_scarce {
                mi_collect(true);
            }
            thread::sleep(if is_scarce {
                FAST_SAMPLE_INTERVAL
            } else {
                SAMPLE_INTERVAL
            });
        }
    };
    thread::Builder::new()
        .name("purge".to_owned())
        .spawn(run)
        .map(drop)
}

/// zstd uses the C library's allocator. Left to itself, glibc would keep as much free memory as a
/// dictionary training has needed.
#[cfg(target_env = "gnu")]
fn limit_free_c_memory() {
    const M_TRIM_THRESHOLD: c_int = -1;
    const M_MMAP_THRESHOLD: c_int = -3;
    const FREE_BYTES_MAX: c_int = 1 << 20;
    // SAFETY: this matches the declaration in `malloc.h`, and the function takes a lock.
    unsafe extern "C" {
        safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }
    mallopt(M_TRIM_THRESHOLD, FREE_BYTES_MAX);
    mallopt(M_MMAP_THRESHOLD, FREE_BYTES_MAX);
}

#[cfg(not(target_env = "gnu"))]
fn limit_free_c_memory() {}

/// Sets the purge delay that suits the resident size, and returns whether memory is scarce.
fn set_purge_delay(resident: u64, available: u64) -> bool {
    let is_scarce = resident > available / 100 * FAST_SAMPLE_PERCENT;
    mi_option_set(OPTION_PURGE_DELAY_FACTOR, 1);
    mi_option_set(
        OPTION_PURGE_DELAY,
        if is_scarce {
            SCARCE_PURGE_DELAY_MS
        } else {
            PURGE_DELAY_MS
        },
    );
    is_scarce
}

/// Releases the calling thread's empty pages, so that the background thread can purge them.
pub(super) fn release_thread_cache() {
    mi_collect(false);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::{CStr, c_char, c_void};

    // SAFETY: this matches the declaration in `mimalloc.h`.
    unsafe extern "C" {
        fn mi_options_print_out(
            output: unsafe extern "C" fn(*const c_char, *mut c_void),
            argument: *mut c_void,
        );
    }

    /// Reads an option by its name, which shows that its number is right for this version of
    /// mimalloc.
    fn option(name: &str) -> u64 {
        unsafe extern "C" fn append(text: *const c_char, listing: *mut c_void) {
            // SAFETY: mimalloc passes a terminated string, and the pointer given below.
            unsafe { (*listing.cast::<String>()).push_str(&CStr::from_ptr(text).to_string_lossy()) }
        }
        let mut listing = String::new();
        // SAFETY: the callback runs only during this call.
        unsafe { mi_options_print_out(append, (&raw mut listing).cast()) };
        let (_, rest) = listing
            .split_once(&format!("'{name}':"))
            .expect("the option is listed");
        rest.split_whitespace()
            .next()
            .and_then(|value| value.parse().ok())
            .expect("the option is a number")
    }

    #[test]
    fn freed_pages_are_purged_sooner_while_memory_is_scarce() {
        for (resident, is_scarce, delay_ms) in [
            (850, false, 10_000),
            (851, true, 1000),
            (100, false, 10_000),
        ] {
            assert_eq!(set_purge_delay(resident, 1000), is_scarce);
            assert_eq!(option("purge_delay") * option("arena_purge_mult"), delay_ms);
        }
    }
}
