//! Requests that nobody can take back, and what is asked before them.

/// Keys of one deletion that are a slip of the hand rather than a wish.
const KEYS_MANY: usize = 100;
/// Keys whose sizes are asked for before a deletion.
pub(super) const KEYS_WEIGHED_MAX: usize = 16;
/// What is big enough to ask about.
pub(super) const BYTES_BIG: u64 = 64 << 20;

/// Why a request is asked about first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Danger {
    /// Every key of every database goes.
    Everything,
    /// Every key of one database goes.
    Database,
    /// The server stops.
    Stop,
    /// So many keys go.
    ManyKeys(usize),
    /// Few keys go; how much is in them is to be found out.
    Keys,
}

/// What is dangerous about a request.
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
