//! The templates of `to_char`, `to_date`, `to_timestamp` and `to_number`. Names, signs and
//! separators are those of the C locale.

mod date_input;
mod date_output;
mod date_pattern;
mod number;
mod number_input;
mod number_output;

pub(crate) use self::date_input::{Strictness, parse_timestamp};
pub(crate) use self::date_output::{format_interval, format_timestamp};
pub(crate) use self::number_input::parse_number;
pub(crate) use self::number_output::format_number;
use crate::Result;
use crate::error::ensure;

const TEMPLATE_BYTES_MAX: usize = 1000;

fn check_length(template: &str) -> Result<()> {
    ensure!(
        template.len() <= TEMPLATE_BYTES_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "template is longer than {TEMPLATE_BYTES_MAX} bytes"
    );
    Ok(())
}

/// Removes the text of a template that is not a pattern: one character, or a quoted string.
/// Returns it, and whether it was quoted.
fn take_literal(rest: &mut &str) -> (String, bool) {
    let mut chars = rest.chars();
    let mut text = String::new();
    let is_quoted = rest.starts_with('"');
    match chars.next() {
        Some('"') => {
            while let Some(next) = chars.next().filter(|next| *next != '"') {
                let escaped = if next == '\\' { chars.next() } else { None };
                text.push(escaped.unwrap_or(next));
            }
        }
        Some('\\') if chars.as_str().starts_with('"') => text.extend(chars.next()),
        next => text.extend(next),
    }
    *rest = chars.as_str();
    (text, is_quoted)
}

/// Removes a pattern that is written all in upper or all in lower case. Returns how it was written.
fn take_pattern<'a>(rest: &mut &'a str, upper: &str) -> Option<&'a str> {
    let (written, tail) = rest.split_at_checked(upper.len())?;
    let is_lower = written.eq_ignore_ascii_case(upper) && !written.contains(char::is_uppercase);
    (written == upper || is_lower).then(|| {
        *rest = tail;
        written
    })
}

/// `st`, `nd`, `rd` or `th` for a number, in the case of the pattern `written`.
fn ordinal_suffix(digits: &str, written: &str) -> String {
    let suffix = match digits.as_bytes() {
        [.., b'1', _] => "th",
        [.., b'1'] => "st",
        [.., b'2'] => "nd",
        [.., b'3'] => "rd",
        _ => "th",
    };
    in_case_of(suffix, written)
}

/// Puts a word in upper or lower case, if the pattern that stands for it is.
fn in_case_of(word: &str, written: &str) -> String {
    if !written.contains(char::is_lowercase) {
        word.to_ascii_uppercase()
    } else if !written.contains(char::is_uppercase) {
        word.to_ascii_lowercase()
    } else {
        word.to_owned()
    }
}

fn roman(mut number: i64) -> String {
    const NUMERALS: [(i64, &str); 13] = [
        (1000, "M"),
        (900, "CM"),
        (500, "D"),
        (400, "CD"),
        (100, "C"),
        (90, "XC"),
        (50, "L"),
        (40, "XL"),
        (10, "X"),
        (9, "IX"),
        (5, "V"),
        (4, "IV"),
        (1, "I"),
    ];
    let mut out = String::new();
    for (value, numeral) in NUMERALS {
        out += &numeral.repeat((number / value) as usize);
        number %= value;
    }
    out
}
