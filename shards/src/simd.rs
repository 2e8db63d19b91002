//! Vector instructions.
//!
//! The build targets the baseline of its architecture, which on x86-64 has 16-byte vectors and no
//! population count. [`vectorized`] compiles a loop of safe, portable code a second time for AVX2.
//! Both copies come from the same source, so a result never depends on the CPU.

/// Runs `kernel` with AVX2 and POPCNT if the CPU has them.
///
/// Only code that is inlined into this call gets those instructions. Mark the closure, and each of
/// our functions that it calls, `#[inline(always)]`.
#[inline]
pub(crate) fn vectorized<T>(kernel: impl FnOnce() -> T) -> T {
    #[cfg(target_arch = "x86_64")]
    if has_avx2() {
        // SAFETY: the CPU has both features that `with_avx2` enables.
        return unsafe { with_avx2(kernel) };
    }
    kernel()
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn has_avx2() -> bool {
    #[cfg(test)]
    if testing::IS_BASELINE_FORCED.get() {
        return false;
    }
    is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt")
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,popcnt")]
fn with_avx2<T>(kernel: impl FnOnce() -> T) -> T {
    kernel()
}

/// The number of bytes before the first space or control character, or before the end.
#[inline(always)]
pub(crate) fn word_len(text: &[u8]) -> usize {
    let mut len = 0;
    #[cfg(target_arch = "x86_64")]
    while let Some(chunk) = text[len..].first_chunk::<16>() {
        use std::arch::x86_64::{
            _mm_cmpeq_epi8, _mm_loadu_si128, _mm_min_epu8, _mm_movemask_epi8, _mm_set1_epi8,
        };
        // SAFETY: every x86-64 CPU has SSE2, and the load reads the 16 bytes of `chunk`.
        let ends = unsafe {
            let bytes = _mm_loadu_si128(chunk.as_ptr().cast());
            let clamped = _mm_min_epu8(bytes, _mm_set1_epi8(b' ' as i8));
            _mm_movemask_epi8(_mm_cmpeq_epi8(bytes, clamped))
        };
        if ends != 0 {
            return len + ends.trailing_zeros() as usize;
        }
        len += chunk.len();
    }
    len + text[len..].iter().take_while(|byte| **byte > b' ').count()
}

#[cfg(test)]
pub(crate) mod testing {
    use std::cell::Cell;

    thread_local! {
        pub(super) static IS_BASELINE_FORCED: Cell<bool> = const { Cell::new(false) };
    }

    /// Runs `check` with the baseline instructions, and again with the best that this CPU has.
    pub(crate) fn with_each_instruction_set(mut check: impl FnMut()) {
        for is_forced in [true, false] {
            IS_BASELINE_FORCED.set(is_forced);
            check();
        }
    }
}
