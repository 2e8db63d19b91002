//! Accessors for the parts of a RESP2 reply.

use upstream::Answer;

/// The elements of an array. Any other reply has none.
pub(crate) fn items(reply: &Answer) -> &[Answer] {
    match reply {
        Answer::Array(items) => items,
        _ => &[],
    }
}

pub(crate) fn text(reply: &Answer) -> Option<&[u8]> {
    match reply {
        Answer::Bulk(bytes) => Some(bytes),
        Answer::Status(text) => Some(text.as_bytes()),
        _ => None,
    }
}

/// The value of `name` in an array of names and values.
pub(crate) fn value_of<'a>(reply: &'a Answer, name: &str) -> Option<&'a Answer> {
    let (pairs, _) = items(reply).as_chunks();
    let [_, value] = pairs
        .iter()
        .find(|[key, _]| text(key) == Some(name.as_bytes()))?;
    Some(value)
}
