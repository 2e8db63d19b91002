//! Detects lines that may contain a password and must be excluded from the history.

use wire::split_words;

/// Keywords that indicate a secret.
const SECRET_KEYWORDS: [&str; 6] = [
    "auth",
    "auth2",
    "setuser",
    "requirepass",
    "masterauth",
    "masteruser",
];

/// Whether `line` may contain a secret. Errs on the side of excluding a line.
pub(super) fn may_hold_secret(line: &str) -> bool {
    let is_keyword = |word: &str| {
        let word = word.to_ascii_lowercase();
        SECRET_KEYWORDS.contains(&word.as_str())
            || word.contains("password")
            || word.ends_with("-pass")
    };
    match split_words(line.as_bytes()) {
        Some(words) => words
            .iter()
            .any(|word| is_keyword(&String::from_utf8_lossy(word))),
        // An unbalanced quote prevents tokenizing, so search the whole line.
        None => SECRET_KEYWORDS
            .iter()
            .chain(&["password", "-pass"])
            .any(|keyword| line.to_ascii_lowercase().contains(keyword)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_lines_with_secrets() {
        for line in [
            "AUTH hunter2",
            "  auth me hunter2",
            "HELLO 3 AUTH me hunter2",
            "\"AUTH\" hunter2",
            "\\watch 1s AUTH hunter2",
            "CONFIG SET RequirePass hunter2",
            "CONFIG SET tls-key-file-pass hunter2",
            "ACL SETUSER me on >hunter2",
            "MIGRATE h 1 k 0 5 AUTH2 me hunter2",
            "AUTH \"hunter2",
            "CONFIG SET tls-key-file-pass \"hunter2",
        ] {
            assert!(may_hold_secret(line), "{line}");
        }
        for line in ["GET author:7", "SET k v", "ACL WHOAMI", "SET k \"open"] {
            assert!(!may_hold_secret(line), "{line}");
        }
    }
}
