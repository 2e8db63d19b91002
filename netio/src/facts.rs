//! The backend in use and the kernel features it found, for the banner, `INFO` and performance
//! diagnosis.

/// A kernel feature that the backend probed for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The feature's Linux name, such as `multishot receive`.
    pub name: &'static str,
    /// Whether it is available and in use.
    pub present: bool,
    /// If absent: the fallback, or how to enable it.
    pub remark: &'static str,
}

/// A description of a backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// `io_uring`, `epoll` or `sim`.
    pub backend: &'static str,
    /// The kernel's release, such as `6.12.8`.
    pub release: String,
    /// Why io_uring is not used, as one sentence with the remedy. `None` if there was no fallback.
    pub stepped_down: Option<String>,
    /// Every probed feature, in a fixed order.
    pub features: Vec<Feature>,
}

/// The running kernel's release.
pub(crate) fn kernel_release() -> String {
    // SAFETY: an all-zero utsname is a valid value of that plain struct, and valid for writing.
    let mut name: libc::utsname = unsafe { std::mem::zeroed() };
    // SAFETY: as above.
    if unsafe { libc::uname(&mut name) } < 0 {
        return String::from("unknown");
    }
    let release = name
        .release
        .iter()
        .take_while(|c| **c != 0)
        .map(|c| *c as u8)
        .collect();
    String::from_utf8(release).unwrap_or_else(|_| String::from("unknown"))
}
