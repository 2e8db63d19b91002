//! Quoting of identifiers and literals.

use crate::Result;
use crate::error::error;
use crate::limits::truncate_name;

/// Keywords that cannot be used as a bare identifier everywhere.
const KEYWORDS: &str = "all analyse analyze and any array as asc asymmetric authorization between \
    bigint binary bit boolean both case cast char character check coalesce collate collation \
    column concurrently constraint create cross current_catalog current_date current_role \
    current_schema current_time current_timestamp current_user dec decimal default deferrable desc \
    distinct do else end except exists extract false fetch float for foreign freeze from full \
    grant greatest group grouping having ilike in initially inner inout int integer intersect \
    interval into is isnull join lateral leading least left like limit localtime localtimestamp \
    national natural nchar none normalize not notnull null nullif numeric offset on only or order \
    out outer overlaps overlay placing position precision primary real references returning right \
    row select session_user setof similar smallint some substring symmetric system_user table \
    tablesample then time timestamp to trailing treat trim true union unique user using values \
    varchar variadic verbose when where window with xmlattributes xmlconcat xmlelement xmlexists \
    xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable";

/// Quotes an identifier if SQL requires it.
pub fn quote_ident(name: &str) -> String {
    let is_plain = name.starts_with(|c: char| !c.is_ascii_digit())
        && name
            .bytes()
            .all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    if is_plain && !KEYWORDS.split(' ').any(|keyword| keyword == name) {
        name.into()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

/// Writes text as a string literal.
pub fn quote_literal(text: &str) -> String {
    let prefix = if text.contains('\\') { "E" } else { "" };
    format!(
        "{prefix}'{}'",
        text.replace('\'', "''").replace('\\', "\\\\")
    )
}

/// Splits a name such as `Sales."Order"` into identifiers, and folds the unquoted ones to lower
/// case.
pub fn parse_qualified_name(text: &str) -> Result<Vec<String>> {
    let invalid = || error!(INVALID_NAME, "invalid name syntax");
    let mut parts = Vec::new();
    let mut rest = text.trim();
    loop {
        let mut part = String::new();
        if !rest.starts_with('"') {
            let (word, tail) = rest.split_at(rest.find(['.', ' ']).unwrap_or(rest.len()));
            part = word.to_ascii_lowercase();
            rest = tail;
        }
        while let Some(quoted) = rest.strip_prefix('"') {
            let (segment, tail) = quoted.split_once('"').ok_or_else(invalid)?;
            part.push_str(segment);
            part.extend(tail.starts_with('"').then_some('"'));
            rest = tail;
        }
        if part.is_empty() {
            return Err(invalid());
        }
        parts.push(truncate_name(&part).to_owned());
        if rest.is_empty() {
            return Ok(parts);
        }
        rest = rest
            .trim_start()
            .strip_prefix('.')
            .ok_or_else(invalid)?
            .trim_start();
    }
}
