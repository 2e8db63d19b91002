//! Calls `libpg_query`. The `pg_query` crate builds it, but its wrapper drops the position of an
//! error, and its nodes take about twenty times the memory of ours.

use std::ffi::{CStr, CString, c_char, c_int};

use sql_types::{Error, Result, sqlstate};

/// `PgQueryParseMode`.
#[derive(Clone, Copy)]
pub(crate) enum Mode {
    Statements = 0,
    /// A `SELECT` without its keyword.
    Expression = 2,
}

/// `PgQueryError`.
#[repr(C)]
struct Failure {
    message: *const c_char,
    function: *const c_char,
    file: *const c_char,
    line: c_int,
    position: c_int,
    context: *const c_char,
}

/// `PgQueryParseResult`.
#[repr(C)]
struct Parsed {
    tree: *const c_char,
    warnings: *const c_char,
    failure: *const Failure,
}

// SAFETY: these match the declarations in `pg_query.h`. The library keeps its state per thread.
unsafe extern "C" {
    fn pg_query_parse_opts(input: *const c_char, options: c_int) -> Parsed;
    fn pg_query_free_parse_result(result: Parsed);
}

/// The library does not return SQLSTATEs. These parts of its messages identify those other
/// than 42601.
const CODES: &[(&str, &str)] = &[
    ("memory exhausted", sqlstate::STATEMENT_TOO_COMPLEX),
    ("stack depth limit", sqlstate::STATEMENT_TOO_COMPLEX),
    ("out of memory", sqlstate::OUT_OF_MEMORY),
    ("string buffer exceeds", sqlstate::PROGRAM_LIMIT_EXCEEDED),
    ("syntax error", sqlstate::SYNTAX_ERROR),
    ("not yet implemented", sqlstate::FEATURE_NOT_SUPPORTED),
    ("not supported", sqlstate::FEATURE_NOT_SUPPORTED),
    ("cannot be marked", sqlstate::FEATURE_NOT_SUPPORTED),
    ("is only supported for", sqlstate::FEATURE_NOT_SUPPORTED),
    ("frame start", sqlstate::WINDOWING_ERROR),
    ("frame end", sqlstate::WINDOWING_ERROR),
    (
        "precision for type float",
        sqlstate::INVALID_PARAMETER_VALUE,
    ),
    (
        "invalid byte sequence",
        sqlstate::CHARACTER_NOT_IN_REPERTOIRE,
    ),
    ("is reserved", sqlstate::RESERVED_NAME),
];

/// Parses `sql`, and passes the JSON of its tree to `read`.
pub(crate) fn parse<T>(sql: &str, mode: Mode, read: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
    let input = CString::new(sql).map_err(|_| {
        Error::new(
            sqlstate::CHARACTER_NOT_IN_REPERTOIRE,
            "a statement cannot contain NUL",
        )
    })?;
    // SAFETY: the input ends in NUL. The result has a failure with a message, or else a tree, and
    // both live until it is freed.
    unsafe {
        let parsed = pg_query_parse_opts(input.as_ptr(), mode as c_int);
        let result = match parsed.failure.as_ref() {
            Some(failure) => Err(error(
                &CStr::from_ptr(failure.message).to_string_lossy(),
                failure.position,
            )),
            None => read(CStr::from_ptr(parsed.tree).to_bytes()),
        };
        pg_query_free_parse_result(parsed);
        result
    }
}

fn error(message: &str, position: c_int) -> Error {
    let own_words = message.split(" at or near ").next().unwrap_or_default();
    let error = match CODES
        .iter()
        .find(|(part, _)| own_words.contains(part))
        .map_or(sqlstate::SYNTAX_ERROR, |(_, code)| code)
    {
        sqlstate::STATEMENT_TOO_COMPLEX => crate::decode::too_deep(),
        code => Error::new(code, message),
    };
    if position > 0 {
        error.with_position(position as usize)
    } else {
        error
    }
}
