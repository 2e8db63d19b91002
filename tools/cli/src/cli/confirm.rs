//! Identifies destructive commands that need confirmation.

/// Deleting at least this many keys needs confirmation.
const KEYS_MANY: usize = 100;
/// Maximum number of keys whose size is checked before a deletion.
pub(super) const KEYS_MEASURED_MAX: usize = 16;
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
pub(super) fn danger(args: &[Vec<u8>]) -> Option<Danger> {
    let arg = |index: usize| {
        args.get(index)
            .map(|arg| arg.to_ascii_uppercase())
            .unwrap_or_default()
    };
    match arg(0).as_slice() {
        b"FLUSHALL" => Some(Danger::Everything),
        b"FLUSHDB" => Some(Danger::Database),
        b"SHUTDOWN" if arg(1) != b"ABORT" => Some(Danger::Stop),
        b"DEL" | b"UNLINK" if args.len() > KEYS_MANY => Some(Danger::ManyKeys(args.len() - 1)),
        b"DEL" | b"UNLINK" if args.len() > 1 => Some(Danger::Keys),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, expected: Option<Danger>) {
        let args: Vec<Vec<u8>> = line.split(' ').map(|arg| arg.as_bytes().to_vec()).collect();
        assert_eq!(danger(&args), expected, "{line}");
    }

    #[test]
    fn classifies_destructive_commands() {
        check("flushall async", Some(Danger::Everything));
        check("FlushDB", Some(Danger::Database));
        check("SHUTDOWN NOSAVE", Some(Danger::Stop));
        check("SHUTDOWN abort", None);
        check("DEL a", Some(Danger::Keys));
        check(
            &format!("UNLINK{}", " k".repeat(101)),
            Some(Danger::ManyKeys(101)),
        );
        check("DEL", None);
        check("SET FLUSHALL 1", None);
    }
}
