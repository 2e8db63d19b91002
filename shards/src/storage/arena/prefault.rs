//! Prefaults arena memory so that inserts do not wait for page faults.
//!
//! The first touch of a huge page takes 0.1 ms on bare metal, and 10 ms or more on a virtual
//! machine whose host must allocate it. Another thread therefore faults in the next huge pages
//! while the shard fills the current one.
//!
//! The shard never waits for that thread. Memory that is not ready is faulted in by the first
//! write.
//!
//! The kernel puts a page on the NUMA node of the thread that first touches it, unless the arena
//! [prefers a node](Prefaulter::prefer_node).

use super::PAGE_BYTES;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// The prefaulting step: one huge page.
const STEP_BYTES: usize = 2 << 20;

/// Arena pages per step.
pub(super) const STEP_PAGES: u32 = (STEP_BYTES / PAGE_BYTES) as u32;

/// A handle for prefaulting the unused part of one arena. Clones share the same state.
#[derive(Clone)]
pub struct Prefaulter(Arc<Shared>);

struct Shared {
    /// Base address, or zero once unmapped. Locked during prefaulting so that the range is not
    /// unmapped meanwhile.
    base: Mutex<usize>,
    /// Size of the range in huge pages.
    steps: u32,
    /// Huge pages that the shard has started to use.
    begun: AtomicU32,
    /// Huge pages that the shard is using or will soon use.
    wanted: AtomicU32,
    /// Huge pages that are in use or prefaulted.
    ready: AtomicU32,
    /// Set if the range was unmapped or the kernel does not support prefaulting.
    over: AtomicBool,
    /// Called when the shard wants another huge page.
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Prefaulter {
    pub(super) fn new(base: *mut u8, pages: u32) -> Prefaulter {
        Prefaulter(Arc::new(Shared {
            base: Mutex::new(base.expose_provenance()),
            steps: pages / STEP_PAGES,
            begun: AtomicU32::new(0),
            wanted: AtomicU32::new(0),
            ready: AtomicU32::new(0),
            over: AtomicBool::new(false),
            wake: OnceLock::new(),
        }))
    }

    /// Takes the arena's future pages from this NUMA node while it has free memory, whichever
    /// thread touches them. Call it before prefaulting starts.
    ///
    /// # Errors
    /// If the kernel or a filter refuses. The arena then works as before.
    pub fn prefer_node(&self, node: usize) -> io::Result<()> {
        let base = self.0.base.lock().unwrap_or_else(PoisonError::into_inner);
        if *base == 0 {
            return Ok(());
        }
        let start = std::ptr::with_exposed_provenance_mut::<u8>(*base);
        super::sys::prefer_node(start, self.0.steps as usize * STEP_BYTES, node)
    }

    /// Sets the callback that the shard invokes each time it wants another 2 MiB, and when it is
    /// dropped. Only the first call has an effect.
    pub fn on_need(&self, wake: impl Fn() + Send + Sync + 'static) {
        let _ = self.0.wake.set(Box::new(wake));
    }

    /// Prefaults one huge page if needed, and returns whether it did. Up to two are kept ready,
    /// fewer for a small shard or near the memory limit. May block while the kernel allocates and
    /// zeroes 2 MiB. Call it from one thread at a time.
    pub fn prepare_next(&self) -> bool {
        let shared = &self.0;
        let wanted = shared.wanted.load(Ordering::Acquire);
        let begun = shared.begun.load(Ordering::Relaxed);
        // Skip the steps that the shard has already started.
        let ready = shared.ready.load(Ordering::Relaxed).max(begun);
        if self.is_over() || ready >= shared.steps.min(wanted) {
            return false;
        }
        let base = shared.base.lock().unwrap_or_else(PoisonError::into_inner);
        if *base == 0 {
            return false;
        }
        let start =
            std::ptr::with_exposed_provenance_mut::<u8>(*base + ready as usize * STEP_BYTES);
        if !super::populate(start, STEP_BYTES) {
            shared.over.store(true, Ordering::Release);
        }
        shared.ready.store(ready + 1, Ordering::Relaxed);
        true
    }

    /// Whether prefaulting has ended for good, because the shard was dropped or the kernel does not
    /// support it.
    pub fn is_over(&self) -> bool {
        self.0.over.load(Ordering::Acquire)
    }

    /// Asks for the steps from `begun`, the number in use, up to `wanted`.
    pub(super) fn request(&self, begun: u32, wanted: u32) {
        self.0.begun.store(begun, Ordering::Relaxed);
        let wanted_before = self.0.wanted.swap(wanted, Ordering::Release);
        if wanted > wanted_before.max(begun) {
            self.wake();
        }
    }

    /// Call before the range is unmapped. Waits for any prefault in progress.
    pub(super) fn end(&self) {
        self.0.over.store(true, Ordering::Release);
        *self.0.base.lock().unwrap_or_else(PoisonError::into_inner) = 0;
        self.wake();
    }

    fn wake(&self) {
        if let Some(wake) = self.0.wake.get() {
            wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Arena, PageSize};
    use super::*;

    fn grow(arena: &mut Arena, pages: u32) {
        for _ in 0..pages {
            arena.take().expect("not full");
        }
    }

    /// Prefaults all that the arena asks for, and returns the number of steps.
    fn prepare(arena: &Arena) -> usize {
        let prefaulter = arena.prefaulter();
        (0..).take_while(|_| prefaulter.prepare_next()).count()
    }

    #[test]
    #[cfg_attr(miri, ignore = "needs system calls")]
    fn prefaults_only_what_the_limit_can_use() {
        const MIB: usize = 1 << 20;
        let mut arena = Arena::reserve(STEP_PAGES * 16, PageSize::Huge);
        grow(&mut arena, STEP_PAGES * 2);
        for (share_bytes, free_share_bytes, steps, size) in [
            (15 * MIB, 11 * MIB, 0, PageSize::Small),
            (16 * MIB, 0, 0, PageSize::Huge),
            (16 * MIB, MIB, 0, PageSize::Huge),
            (16 * MIB, 2 * MIB, 1, PageSize::Huge),
            // A large share leaves room for fragmentation.
            (256 * MIB, 0, 1, PageSize::Huge),
            (usize::MAX, usize::MAX, 0, PageSize::Huge),
        ] {
            arena.fit_to_limit(share_bytes, free_share_bytes);
            assert_eq!(
                (prepare(&arena), arena.size),
                (steps, size),
                "{free_share_bytes} of {share_bytes}"
            );
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "needs system calls")]
    fn prefaults_zeroed_pages_ahead_of_use() {
        let mut arena = Arena::reserve(STEP_PAGES * 8, PageSize::Huge);
        let prefaulter = arena.prefaulter();
        assert_eq!(prepare(&arena), 0, "a shard without records gets nothing");
        grow(&mut arena, STEP_PAGES / 2 - 1);
        assert_eq!(prepare(&arena), 0, "nor does one with few");
        grow(&mut arena, 1);
        assert_eq!(prepare(&arena), 1);
        let pages: Vec<u32> = (0..STEP_PAGES * 2)
            .map(|_| arena.take().expect("not full"))
            .collect();
        assert_eq!(prepare(&arena), 2, "the two after the one in use");
        for page in pages {
            // SAFETY: the page was just allocated, and this test is its only owner.
            let first = unsafe { arena.base().add(page as usize * PAGE_BYTES).read() };
            assert_eq!(first, 0);
        }
        while arena.take().is_some() {}
        assert!(
            !prefaulter.prepare_next(),
            "nothing is prefaulted past the end of the range"
        );
    }

    #[test]
    fn wakes_once_per_step_and_on_drop() {
        let mut arena = Arena::reserve(STEP_PAGES * 4, PageSize::Huge);
        let prefaulter = arena.prefaulter();
        let calls = Arc::new(AtomicU32::new(0));
        let counted = calls.clone();
        prefaulter.on_need(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        });
        while arena.take().is_some() {}
        assert_eq!(calls.load(Ordering::Relaxed), 3, "all steps but the first");
        assert!(!prefaulter.is_over());
        drop(arena);
        assert_eq!(calls.load(Ordering::Relaxed), 4);
        assert!(prefaulter.is_over() && !prefaulter.prepare_next());
    }
}
