//! Encodes a key of an RDB file as a `SET` or `RESTORE` request.

use shards::rdb::Value;
use wire::put_request;

/// Appends a request that stores a value, overwriting only if `replaces`. Appends nothing for an
/// unsupported type.
pub fn put_store(
    out: &mut Vec<u8>,
    key: &[u8],
    value: &Value<'_>,
    expires_at_ms: Option<u64>,
    replaces: bool,
) {
    match value {
        Value::String(value) => put_set(
            out,
            key,
            value,
            expiry_time(expires_at_ms).as_deref(),
            replaces,
        ),
        Value::Collection(value) => {
            let mut payload = Vec::new();
            value.encode(&mut payload);
            put_restore(out, key, &payload, expires_at_ms, replaces);
        }
        Value::Other(_) => {}
    }
}

/// `RESTORE` reads 0 as "never expires".
fn expiry_time(expires_at_ms: Option<u64>) -> Option<String> {
    expires_at_ms.map(|at_ms| at_ms.max(1).to_string())
}

fn put_set(out: &mut Vec<u8>, key: &[u8], value: &[u8], expiry_time: Option<&str>, replaces: bool) {
    let mut args = [&b"SET"[..], key, value, b"", b"", b""];
    let mut count = 3;
    if let Some(expiry_time) = expiry_time {
        args[3..5].copy_from_slice(&[b"PXAT", expiry_time.as_bytes()]);
        count = 5;
    }
    if !replaces {
        args[count] = b"NX";
        count += 1;
    }
    put_request(out, &args[..count]);
}

/// Appends a request that stores a `DUMP` payload. It is one request regardless of size, so an
/// interrupted transfer leaves no partial value.
pub fn put_restore(
    out: &mut Vec<u8>,
    key: &[u8],
    payload: &[u8],
    expires_at_ms: Option<u64>,
    replaces: bool,
) {
    let expiry_time = expiry_time(expires_at_ms);
    let args: [&[u8]; 6] = [
        b"RESTORE",
        key,
        expiry_time.as_deref().unwrap_or("0").as_bytes(),
        payload,
        b"ABSTTL",
        b"REPLACE",
    ];
    put_request(out, if replaces { &args } else { &args[..5] });
}
