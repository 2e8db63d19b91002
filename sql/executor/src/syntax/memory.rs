//! Estimates the memory that parsing needs, because the parser cannot be limited.

use sql_types::{Budget, Memory, Result};

/// Upper estimates of memory for each token and each byte of text: while it is parsed, and
/// afterwards for its tree and plan.
pub(crate) const PARSING_BYTES: [usize; 2] = [600, 8];

pub(crate) const RETAINED_BYTES: [usize; 2] = [300, 3];

/// Reserves the memory for the trees and plans of a routine's text.
pub(crate) fn reserve(sql: &str, memory: &Memory) -> Result<Budget> {
    let mut budget = memory.budget();
    budget
        .charge_bytes(
            sql_syntax::count_tokens(sql) * PARSING_BYTES[0] + sql.len() * PARSING_BYTES[1],
        )
        .map(|()| budget)
}
