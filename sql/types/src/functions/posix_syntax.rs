//! Rewrites POSIX's basic and extended regular expressions in the advanced syntax.

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Syntax {
    Basic,
    Extended,
}

/// These are operators in the advanced syntax, and need a backslash for that in the basic one.
const GROUPING: &str = "(){}";

pub(super) fn to_advanced(pattern: &str, syntax: Syntax) -> String {
    let is_basic = syntax == Syntax::Basic;
    let mut out = String::new();
    let mut rest = pattern;
    // Whether nothing precedes in the expression or its group, apart from an anchor.
    let mut is_start = true;
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        let was_start = std::mem::replace(&mut is_start, false);
        match (next, rest.chars().next()) {
            ('[', _) => {
                let (bracket, after) = rest.split_at(bracket_length(rest));
                out.push('[');
                out.push_str(&bracket.replace('\\', r"\\"));
                rest = after;
            }
            ('\\', Some(escaped)) => {
                rest = &rest[escaped.len_utf8()..];
                is_start = is_basic && escaped == '(';
                match escaped {
                    '<' if is_basic => out.push_str(r"\m"),
                    '>' if is_basic => out.push_str(r"\M"),
                    '1'..='9' if is_basic => out.extend(['\\', escaped]),
                    _ if escaped.is_alphanumeric() => out.push(escaped),
                    _ if is_basic && GROUPING.contains(escaped) => out.push(escaped),
                    _ => out.extend(['\\', escaped]),
                }
            }
            ('^', _) if was_start => {
                out.push('^');
                is_start = true;
            }
            _ => {
                let is_end = rest.is_empty() || rest.starts_with(r"\)");
                let is_ordinary = match next {
                    '*' => was_start,
                    '$' => !is_end,
                    _ => "^|+?".contains(next) || GROUPING.contains(next),
                };
                out.extend((is_basic && is_ordinary).then_some('\\'));
                out.push(next);
            }
        }
    }
    out
}

/// The length of a bracket expression after its `[`, or of all the text if it does not end.
fn bracket_length(text: &str) -> usize {
    let items = text.trim_prefix('^');
    let mut rest = items.trim_prefix(']');
    while let Some(at) = rest.find(['[', ']']) {
        let (delimiter, after) = rest[at..].split_at(1);
        if delimiter == "]" {
            return text.len() - after.len();
        }
        let is_class = after.starts_with([':', '.', '=']);
        rest = match after.split_once(']') {
            Some((_, after_class)) if is_class => after_class,
            _ => after,
        };
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn random_patterns_are_rewritten_without_panics() {
        let pieces = ["\\", "[", "]", "^", "$", "(", ")", ":", "*", "é", "a", "1"];
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let pattern = String::from_iter((0..6).map(|_| *pieces.choose(&mut rng).unwrap()));
            for syntax in [Syntax::Basic, Syntax::Extended] {
                assert!(to_advanced(&pattern, syntax).len() <= 2 * pattern.len());
            }
        }
    }
}
