//! The compression of WAL and snapshot frames.

use std::fmt;
use std::str::FromStr;

/// How frames are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4: faster.
    Lz4,
    /// Zstandard: smaller.
    Zstd,
}

impl Compression {
    pub const ALL: [(Compression, &'static str); 3] = [
        (Compression::None, "none"),
        (Compression::Lz4, "lz4"),
        (Compression::Zstd, "zstd"),
    ];
}

impl FromStr for Compression {
    type Err = String;

    fn from_str(text: &str) -> Result<Compression, String> {
        let found = Compression::ALL
            .iter()
            .find(|(_, name)| name.eq_ignore_ascii_case(text));
        found
            .map(|(compression, _)| *compression)
            .ok_or_else(|| "argument(s) must be one of the following: none, lz4, zstd".into())
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name) = Compression::ALL[*self as usize];
        f.write_str(name)
    }
}
