//! Glob patterns for keys and names: `*`, `?`, `[a-z]`, `[^a-z]` and `\x`, with Redis's semantics,
//! including its edge cases.
//!
//! Patterns are untrusted, and `a*a*a*a*b` must not stall a worker. Matching therefore takes
//! O(pattern length × text length) time and does not recurse. It backtracks only to the last `*`:
//! if what follows it matches nowhere in the remaining text, a longer match for an earlier `*`
//! cannot help.
//!
//! As in Redis, the empty text matches only the empty pattern, not `*`. `KEYS *` and `SCAN` bypass
//! the matcher for `*`.

/// Whether the whole of `text` matches `pattern`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    match_pattern::<false>(pattern, text)
}

/// Like [`matches()`], ignoring ASCII case.
pub fn matches_in_any_case(pattern: &[u8], text: &[u8]) -> bool {
    match_pattern::<true>(pattern, text)
}

/// The pattern itself if it is a literal, or `None` if it contains a special character.
pub fn literal(pattern: &[u8]) -> Option<&[u8]> {
    pattern
        .iter()
        .all(|byte| !matches!(byte, b'*' | b'?' | b'[' | b'\\'))
        .then_some(pattern)
}

/// Whether `pattern` matches every text that starts with `prefix`. The check is conservative: the
/// pattern must match `prefix` itself and end with `*`. A pattern with `[` or `\` never qualifies,
/// because its final `*` may be literal. Neither do several patterns that cover the prefix only in
/// combination.
pub fn covers(pattern: &[u8], prefix: &[u8]) -> bool {
    pattern.ends_with(b"*")
        && !pattern.iter().any(|byte| matches!(byte, b'[' | b'\\'))
        && matches(pattern, prefix)
}

fn match_pattern<const ANY_CASE: bool>(pattern: &[u8], text: &[u8]) -> bool {
    let mut at = 0;
    if !ANY_CASE {
        // Most patterns start with a literal prefix, which decides most texts.
        for (&expected, &found) in pattern.iter().zip(text) {
            if matches!(expected, b'*' | b'?' | b'[' | b'\\') {
                break;
            }
            if expected != found {
                return false;
            }
            at += 1;
        }
    }
    let mut rest = &pattern[at..];
    // The pattern after the last `*`, and the text position at which it was last tried.
    let mut retry: Option<(&[u8], usize)> = None;
    while at < text.len() {
        if let Some(after) = rest.strip_prefix(b"*") {
            rest = after;
            while let Some(after) = rest.strip_prefix(b"*") {
                rest = after;
            }
            if rest.is_empty() {
                return true;
            }
            retry = Some((rest, at));
        } else if !rest.is_empty() && step::<ANY_CASE>(&mut rest, text[at]) {
            at += 1;
        } else if let Some((after, tried)) = &mut retry {
            *tried += 1;
            rest = after;
            at = *tried;
        } else {
            return false;
        }
    }
    // If the text ran out early, it would run out at every later start too, so there is no
    // backtracking.
    !text.is_empty() && rest.iter().all(|byte| *byte == b'*') || pattern.is_empty()
}

/// Consumes one element other than `*` from the non-empty `pattern`. Returns whether `byte` matches
/// it.
#[inline]
fn step<const ANY_CASE: bool>(pattern: &mut &[u8], byte: u8) -> bool {
    match **pattern {
        [b'?', ref rest @ ..] => {
            *pattern = rest;
            true
        }
        [b'[', ref rest @ ..] => class::<ANY_CASE>(pattern, rest, byte),
        // A trailing backslash is literal.
        [b'\\', literal, ref rest @ ..] | [literal, ref rest @ ..] => {
            *pattern = rest;
            same::<ANY_CASE>(literal, byte)
        }
        [] => false,
    }
}

/// Matches a character class. An unclosed class extends to the end of the pattern.
fn class<'a, const ANY_CASE: bool>(pattern: &mut &'a [u8], members: &'a [u8], byte: u8) -> bool {
    let (negated, mut members) = match members {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, members),
    };
    let mut found = false;
    loop {
        members = match *members {
            // An escaped member is always compared case-sensitively.
            [b'\\', member, ref rest @ ..] => {
                found |= member == byte;
                rest
            }
            [b']', ref rest @ ..] => {
                *pattern = rest;
                break;
            }
            [from, b'-', to, ref rest @ ..] => {
                // Ranges compare signed bytes, like C's `char` on the platforms that Redis runs on.
                let from = from as i8;
                let to = to as i8;
                let mut byte = byte as i8;
                let mut low = from.min(to);
                let mut high = from.max(to);
                if ANY_CASE {
                    low = lower(low);
                    high = lower(high);
                    byte = lower(byte);
                }
                found |= (low..=high).contains(&byte);
                rest
            }
            [member, ref rest @ ..] => {
                found |= same::<ANY_CASE>(member, byte);
                rest
            }
            [] => {
                *pattern = &[];
                break;
            }
        };
    }
    found != negated
}

#[inline]
fn same<const ANY_CASE: bool>(left: u8, right: u8) -> bool {
    if ANY_CASE {
        left.eq_ignore_ascii_case(&right)
    } else {
        left == right
    }
}

fn lower(byte: i8) -> i8 {
    (byte as u8).to_ascii_lowercase() as i8
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn matching_agrees_with_redis() {
        // The expected results come from `KEYS` on redis-server 7.0.15.
        for (pattern, text, matched) in [
            ("*", "a", true),
            ("*", "", false),
            ("", "", true),
            ("", "a", false),
            ("a*", "a", true),
            ("a**", "a", true),
            ("a*b", "ab", true),
            ("a*b", "acb", true),
            ("a*b", "acbc", false),
            ("a*b*c", "aXbYbZc", true),
            ("?", "a", true),
            ("?", "", false),
            ("??", "a", false),
            ("*?", "a", true),
            ("?*", "a", true),
            ("[abc]", "b", true),
            ("[abc]", "d", false),
            ("[^abc]", "d", true),
            ("[^abc]", "a", false),
            ("[a-c]", "b", true),
            ("[c-a]", "b", true),
            ("[a-]", "-", false),
            ("[a-]", "^", true),
            ("[-a]", "-", true),
            ("[]a]", "a", false),
            ("[]", "a", false),
            ("[^]", "a", true),
            ("[\\]]", "]", true),
            ("[\\^]", "^", true),
            ("[a", "a", true),
            ("[a", "b", false),
            ("[^a", "b", true),
            ("[a-", "a", true),
            ("[a-", "-", true),
            ("[", "[", false),
            ("[^", "a", true),
            ("[\\", "\\", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("\\", "\\", true),
            ("\\\\", "\\", true),
            ("a\\", "a\\", true),
            ("\\a", "a", true),
            ("h[ae]llo*", "hallo world", true),
            ("A", "a", false),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes()),
                matched,
                "{pattern:?} {text:?}"
            );
        }
        assert!(matches_in_any_case(b"MAX[M-p]em*", b"maxMEMory"));
        assert!(
            !matches_in_any_case(b"[\\A]", b"a"),
            "an escaped member is case-sensitive"
        );
        assert!(matches(b"[\x80-\x05]", b"\x00"), "signed: -128 to 5");
        assert!(!matches(b"[\x01-\xff]", b"\x80"), "signed: -1 to 1");
    }

    #[test]
    fn prefix_coverage() {
        for (pattern, prefix, covered) in [
            ("*", "a", true),
            ("a:*", "a:", true),
            ("a:*", "a:b", true),
            ("a:*", "a", false),
            ("a:*", "b:", false),
            ("a:", "a:", false),
            ("?:*", "a:", true),
            ("*:*", "a:b", true),
            ("*:*", "a", false),
            ("a*b", "ab", false),
            ("a?", "a", false),
            ("a\\*", "a*", false),
            ("a[b*", "a*", false),
            ("*", "", false),
        ] {
            assert_eq!(
                covers(pattern.as_bytes(), prefix.as_bytes()),
                covered,
                "{pattern:?} {prefix:?}"
            );
        }
    }

    #[test]
    fn hostile_patterns_take_bounded_time() {
        let pattern = [b"a*".repeat(500), b"b".to_vec()].concat();
        assert!(!matches(&pattern, &b"a".repeat(5_000)));
        let stars = b"*".repeat(1 << 20);
        assert!(matches(&stars, b"abc"));
        assert!(!matches(&[stars, b"d".to_vec()].concat(), b"abc"));
        assert!(matches(
            &[b"*[".to_vec(), b"a-z".repeat(1 << 13)].concat(),
            &b"q".repeat(100)
        ));
    }

    /// Reference model: Redis's recursive matcher, without its guards.
    fn model(pattern: &[u8], text: &[u8]) -> bool {
        match pattern {
            [] => text.is_empty(),
            [b'*', rest @ ..] => (0..=text.len()).any(|skipped| model(rest, &text[skipped..])),
            _ => {
                let mut rest = pattern;
                !text.is_empty() && step::<false>(&mut rest, text[0]) && model(rest, &text[1..])
            }
        }
    }

    proptest! {
        #[test]
        fn last_star_backtracking_matches_full_recursion(
            pattern in "[ab*?\\[\\]^-]{0,9}",
            text in "[ab]{1,9}"
        ) {
            prop_assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes()),
                model(pattern.as_bytes(), text.as_bytes())
            );
        }

        #[test]
        fn covered_prefix_matches_any_suffix(
            pattern in "[ab*?\\[\\]^\\\\-]{0,5}\\*?",
            prefix in "[ab*]{0,3}",
            rest in "[ab*]{0,4}"
        ) {
            if covers(pattern.as_bytes(), prefix.as_bytes()) {
                prop_assert!(matches(pattern.as_bytes(), (prefix + &rest).as_bytes()));
            }
        }

        #[test]
        fn no_pattern_panics(pattern: Vec<u8>, text: Vec<u8>) {
            matches(&pattern, &text);
            matches_in_any_case(&pattern, &text);
        }

        #[test]
        fn a_literal_matches_itself_only(pattern: Vec<u8>, text: Vec<u8>) {
            if let Some(literal) = literal(&pattern) {
                prop_assert!(matches(&pattern, literal));
                prop_assert_eq!(matches(&pattern, &text), text == literal);
            }
        }
    }
}
