//! A row that has been read from the table, converted to what the server restores.

use super::database::Cell;
use super::page::VALUE_BYTES_MAX;
use super::value;

pub(super) struct StoredRow<'a> {
    pub(super) key: &'a [u8],
    /// When the whole value ends, which may be with a hash's last field.
    pub(super) expires_at: Option<i64>,
    /// The key's own expiry time, or 0.
    pub(super) key_expires_at: i64,
    /// For `RESTORE`.
    pub(super) payload: Vec<u8>,
    /// Empty unless it is an [item](value::ITEM).
    pub(super) item_prefix: Vec<u8>,
}

impl<'a> StoredRow<'a> {
    /// `cells` are the table's four columns. The error describes what is wrong with them.
    pub(super) fn parse(cells: &[Cell<'a>]) -> Result<StoredRow<'a>, String> {
        let &[Some(key), Some(kind), Some(value), expires_at] = cells else {
            return Err("the type or the value is NULL".into());
        };
        if value.len() > VALUE_BYTES_MAX {
            return Err(format!("the value exceeds {} MiB", VALUE_BYTES_MAX >> 20));
        }
        let parse_time = |text| {
            String::from_utf8_lossy(text)
                .parse()
                .ok()
                .filter(|time| *time > 0)
        };
        let expires_at = expires_at
            .map(|text| {
                parse_time(text).ok_or("expires_at must be NULL or Unix time in milliseconds")
            })
            .transpose()?;
        let kind = String::from_utf8_lossy(kind);
        let (value, key_expires_at, item_prefix) = if kind == value::ITEM {
            let (value, item_prefix) = value::decode_item(value)?;
            (value, None, item_prefix)
        } else {
            let (value, key_expires_at) = value::decode(&kind, value)?;
            (value, key_expires_at, Vec::new())
        };
        Ok(StoredRow {
            key,
            expires_at,
            key_expires_at: key_expires_at.or(expires_at).unwrap_or(0),
            payload: value.into_payload(),
            item_prefix,
        })
    }
}
