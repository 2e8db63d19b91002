//! A row's key: the table's prefix, then the primary key's values joined by colons. In a value, `%`
//! becomes `%25` and `:` becomes `%3A`.

pub(crate) fn encode<'a>(prefix: &str, values: impl Iterator<Item = &'a str>) -> String {
    let escaped: Vec<_> = values
        .map(|value| value.replace('%', "%25").replace(':', "%3A"))
        .collect();
    [prefix, &escaped.join(":")].concat()
}

/// Returns `None` unless [`encode`] can produce `key`.
pub(crate) fn decode(prefix: &str, key: &[u8]) -> Option<Vec<String>> {
    let key = str::from_utf8(key).ok()?;
    let values: Vec<_> = key
        .strip_prefix(prefix)?
        .split(':')
        .map(|value| value.replace("%3A", ":").replace("%25", "%"))
        .collect();
    (encode(prefix, values.iter().map(String::as_str)) == key).then_some(values)
}
