//! Recognizes authentication tokens in arbitrary text, so that errors and logs can hide them.
//!
//! It goes by form alone, because a token that this server rejects may be valid elsewhere, or
//! differ from a valid one by a typo.

use std::borrow::Cow;

/// The replacement text for a secret.
pub const REDACTED: &[u8] = b"(redacted)";

/// The prefixes of API tokens and of the etcd API's tokens.
const PREFIXES: [&[u8]; 2] = [b"cwt_", b"cwe_"];
/// The minimum length of text that counts as such a token. A complete one has at least 47 bytes.
const TOKEN_BYTES_MIN: usize = 36;
/// A JSON Web Token starts with `{"` in Base64.
const JWT_PREFIX: &[u8] = b"eyJ";
/// The length of the shortest header, `{"alg":"HS256"}`.
const JWT_HEADER_BYTES_MIN: usize = 20;

/// `text` with its tokens redacted. O(n).
pub fn redact_tokens(text: &[u8]) -> Cow<'_, [u8]> {
    let mut output = Vec::new();
    let mut copied = 0;
    let mut offset = 0;
    for word in text.split(|byte| !(byte.is_ascii_alphanumeric() || b"-_.".contains(byte))) {
        if let Some(start) = token_start(word) {
            output.extend_from_slice(&text[copied..offset + start]);
            output.extend_from_slice(REDACTED);
            copied = offset + word.len();
        }
        offset += word.len() + 1;
    }
    if copied == 0 {
        return Cow::Borrowed(text);
    }
    output.extend_from_slice(&text[copied..]);
    Cow::Owned(output)
}

/// The first `bytes_max` bytes of `text` with tokens redacted, including one that the limit
/// truncates. O(`bytes_max`).
pub fn redact_prefix(text: &[u8], bytes_max: usize) -> Cow<'_, [u8]> {
    match redact_tokens(&text[..text.len().min(bytes_max + TOKEN_BYTES_MIN)]) {
        Cow::Borrowed(_) => Cow::Borrowed(&text[..text.len().min(bytes_max)]),
        Cow::Owned(mut output) => {
            // The extra bytes may end with a fragment of a token that is too short to recognize.
            let extra = text.len().saturating_sub(bytes_max).min(TOKEN_BYTES_MIN);
            if !output.ends_with(REDACTED) {
                output.truncate(output.len().saturating_sub(extra));
            }
            output.truncate(bytes_max);
            Cow::Owned(output)
        }
    }
}

fn token_start(word: &[u8]) -> Option<usize> {
    if word.len() <= JWT_HEADER_BYTES_MIN {
        return None;
    }
    let last_dot = word.iter().rposition(|byte| *byte == b'.').unwrap_or(0);
    (0..word.len()).find(|start| {
        let rest = &word[*start..];
        (rest.len() >= TOKEN_BYTES_MIN && PREFIXES.iter().any(|prefix| rest.starts_with(prefix)))
            || (rest.starts_with(JWT_PREFIX) && last_dot >= start + JWT_HEADER_BYTES_MIN)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const API: &str = "cwt_QQQQQQQQQQ-QQQQQQQQQQ_QQQQQQQQQQQQQQQQQQQQQ";
    const JWT: &str = "eyJhbGciOiJIUzI1NiJ9.QQQQQQQQQQQQQQQQ.QQQQQQQQQQQQQQQQQQQQQQQQ";

    fn redacted(text: &str) -> String {
        String::from_utf8_lossy(&redact_tokens(text.as_bytes())).into_owned()
    }

    #[test]
    fn tokens_are_redacted_at_any_position() {
        for token in [API, JWT, &API.replace("cwt", "cwe"), &API[..API.len() - 1]] {
            assert_eq!(redacted(token), "(redacted)");
            assert_eq!(
                redacted(&format!("Bearer {token}, 'x{token}' é")),
                "Bearer (redacted), 'x(redacted)' é"
            );
        }
        for text in [
            "",
            "cwt_",
            "cwt_short",
            "eyJ.a.b",
            "eyJhbGciOiJIUzI1NiJ9AAAAAAAAAAAAAAAAAAAAAAAAAAAA",
            "a.long.key.name.with.dots.eyJ",
        ] {
            assert_eq!(redacted(text), text);
        }
    }

    #[test]
    fn no_limit_exposes_part_of_a_secret() {
        for text in [
            format!("key {API} {API} end"),
            format!("{JWT} {API} {JWT}"),
            format!("{API} x {JWT}"),
        ] {
            for bytes_max in 0..text.len() + 2 {
                let output = redact_prefix(text.as_bytes(), bytes_max);
                assert!(
                    output.len() <= bytes_max && !output.contains(&b'Q'),
                    "{bytes_max}: {}",
                    output.escape_ascii()
                );
            }
        }
        assert_eq!(&*redact_prefix(b"plain text", 5), b"plain");
    }
}
