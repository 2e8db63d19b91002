//! Identifies destructive commands that need confirmation.

/// Deleting at least this many keys needs confirmation.
const KEYS_MANY: usize = 100;
/// Maximum number of keys whose size is checked before a deletion.
pub(super) const KEYS_WEIGHED_MAX: usize = 16;
/// Deleting at least this much data needs confirmation.
pub(super) const BYTES_BIG: u64 = 64 << 20;

/// The reason a command needs confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Danger {
    /// Deletes all keys in all databases.
    Everything,
    /// Deletes all keys in one database.
    Database,
    /// Stops the server.
    Stop,
    /// Deletes this many keys.
    ManyKeys(usize),
    /// Deletes a few keys; confirmation depends on their size.
    Keys,
}

/// Classifies a command. Returns `None` if it needs no confirmation.
pub(super) fn danger(words: &[Vec<u8>]) -> Option<Danger> {
    let word = |index: usize| words.get(index).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    match word(0).as_slice() {
        b"FLUSHALL" => Some(Danger::Everything),
        b"FLUSHDB" => Some(Danger::Database),
        b"SHUTDOWN" if word(1) != b"ABORT" => Some(Danger::Stop),
        b"DEL" | b"UNLINK" if words.len() > KEYS_MANY => Some(Danger::ManyKeys(words.len() - 1)),
        b"DEL" | b"UNLINK" if words.len() > 1 => Some(Danger::Keys),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, expected: Option<Danger>) {
        let words: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        assert_eq!(danger(&words), expected, "{line}");
    }

    #[test]
    fn what_cannot_be_taken_back_is_known() {
        check("flushall async", Some(Danger::Everything));
        check("FlushDB", Some(Danger::Database));
        check("SHUTDOWN NOSAVE", Some(Danger::Stop));
        check("SHUTDOWN abort", None);
        check("DEL a", Some(Danger::Keys));
        check(&format!("UNLINK{}", " k".repeat(101)), Some(Danger::ManyKeys(101)));
        check("DEL", None);
        check("SET FLUSHALL 1", None);
    }
}
