//! The cube root.

use std::sync::LazyLock;

/// The C library's `cbrt`, which PostgreSQL calls. It is looked up at run time, because the linker
/// resolves that name to Rust's own version, which rounds differently. A static executable has only
/// the latter.
pub(super) fn cbrt(value: f64) -> f64 {
    type Function = Option<extern "C" fn(f64) -> f64>;
    static CBRT: LazyLock<Function> = LazyLock::new(|| {
        // SAFETY: The name ends in NUL. The result is null or the address of the standard C
        // function, which has this signature.
        unsafe {
            std::mem::transmute::<*mut libc::c_void, Function>(libc::dlsym(
                libc::RTLD_NEXT,
                c"cbrt".as_ptr(),
            ))
        }
    });
    CBRT.map_or_else(|| value.cbrt(), |cbrt| cbrt(value))
}
