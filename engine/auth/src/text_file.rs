//! Byte-order marks in ACL files and key sets.

/// Removes a UTF-8 byte-order mark. Fails on UTF-16, which would otherwise be reported as a syntax
/// error.
pub(crate) fn strip_bom(text: &[u8]) -> Result<&[u8], &'static str> {
    match text {
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] | [0, _, 0, _, ..] | [_, 0, _, 0, ..] => {
            Err("the file is encoded as UTF-16; save it as UTF-8")
        }
        [0xEF, 0xBB, 0xBF, text @ ..] | text => Ok(text),
    }
}
