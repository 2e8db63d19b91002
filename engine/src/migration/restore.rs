//! The `RESTORE` request for one key of a `MIGRATE`.

use shards::number::Digits;
use shards::rdb::{self, ItemAttributes, KeyUsage, RdbError, Value};
use wire::put_request;

/// How much of a key an error shows.
const KEY_BYTES_SHOWN: usize = 128;

pub(super) struct Restore {
    pub(super) key: Vec<u8>,
    /// The `DUMP` payload.
    pub(super) payload: Vec<u8>,
    /// The remaining TTL; zero if none.
    pub(super) ttl_ms: u64,
    pub(super) usage: KeyUsage,
    pub(super) replaces: bool,
}

impl Restore {
    /// Turns an item into a plain string.
    pub(super) fn strip_item(&mut self) {
        if ItemAttributes::of_payload(&self.payload).is_some()
            && let Ok(decoded) = rdb::decode(&self.payload)
            && let Value::Item(item) = decoded.value()
        {
            let mut payload = Vec::new();
            rdb::encode_string(item.text, &mut payload);
            self.payload = payload;
        }
    }

    /// Appends the request.
    pub(super) fn put(&self, has_use_counts: bool, out: &mut Vec<u8>) {
        let mut usage = self.usage;
        if usage.use_count().is_some() && !has_use_counts {
            usage.frequency = None;
        }
        let options = usage.restore_options();
        let ttl_ms = Digits::of_u64(self.ttl_ms);
        let mut args: Vec<&[u8]> = vec![b"RESTORE", &self.key, ttl_ms.as_bytes(), &self.payload];
        if self.replaces {
            args.push(b"REPLACE");
        }
        args.extend(options.iter().map(String::as_bytes));
        put_request(out, &args);
    }

    /// Adds the cause to the target's error, if the target cannot read an item.
    pub(super) fn explain(&self, error: String) -> String {
        match ItemAttributes::of_payload(&self.payload) {
            Some(attributes) if error == RdbError::Format.text() => {
                let key = self.key[..self.key.len().min(KEY_BYTES_SHOWN)].escape_ascii();
                format!(
                    "{error}; it cannot store the {attributes} of key \"{key}\"; add STRIP to send \
                     only the string"
                )
            }
            _ => error,
        }
    }
}
