//! Entropy from the operating system, for seeding RNGs.

/// Returns 64 random bits from the kernel.
pub(crate) fn os_entropy() -> u64 {
    let mut bits: u64 = 0;
    let mut filled = 0;
    while filled < size_of::<u64>() {
        // SAFETY: the rest of `bits` is valid for writing that many bytes.
        let got = unsafe {
            libc::getrandom(
                (&raw mut bits).cast::<u8>().add(filled).cast(),
                size_of::<u64>() - filled,
                0,
            )
        };
        match usize::try_from(got) {
            Ok(got) => filled += got,
            // Only a signal that arrives before the generator is initialized interrupts the call.
            // Any other error is fatal.
            Err(_) => assert_eq!(
                std::io::Error::last_os_error().raw_os_error(),
                Some(libc::EINTR),
                "getrandom failed"
            ),
        }
    }
    bits
}
