//! Whether a damaged snapshot can be replaced by an older one and the WAL. An empty file in its
//! folder shows that, because the damage may be in any other.

/// What a standalone server's snapshot holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// Only what the WAL has too. Its partitions are from different times, which replay evens out.
    /// The file precedes the manifest, so that no such snapshot lacks it.
    Logged,
    /// Also namespaces without a WAL, and everything as of one time. The file follows the manifest,
    /// so that it shows when that has been lost.
    Unlogged,
}

impl Coverage {
    pub fn file_name(self) -> &'static str {
        match self {
            Coverage::Logged => "logged",
            Coverage::Unlogged => "unlogged",
        }
    }

    pub fn of_file_name(name: &str) -> Option<Coverage> {
        [Coverage::Logged, Coverage::Unlogged]
            .into_iter()
            .find(|coverage| coverage.file_name() == name)
    }
}
