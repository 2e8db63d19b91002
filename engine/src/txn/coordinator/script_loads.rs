//! Lets a script wait for the undeclared keys that a [read-through sink](shards::read_through) must
//! load.
//!
//! The script is rolled back at such a key, and requests its shards again. The lock requests name
//! all keys that it has missed so far, so the participants load and pin them like declared keys. If
//! a load fails, the script is refused, and has had no effect.

use crate::txn::multi::Transaction;
use base::request::{DbKey, Request};
use shards::command::find;
use wire::Proto;

/// The calls that may miss, over all runs of one script. Each costs a rerun.
const MISSES_MAX: usize = 1000;
/// The total length of their keys.
const KEYS_BYTES_MAX: usize = 16 << 20;

const TOO_MANY: &[u8] = b"-TRYAGAIN the key is not in memory, and the script has waited for too \
    many undeclared keys; it has had no effect\r\n";

/// The keys that the earlier runs of a script have missed.
#[derive(Default)]
pub(super) struct ScriptLoads {
    /// An `EXISTS` for each key. They never run.
    probes: Vec<Request>,
    misses: usize,
    keys_bytes: usize,
}

impl ScriptLoads {
    /// Adds the keys of one call, or returns the error reply for the script.
    pub(super) fn add(&mut self, keys: Vec<DbKey>) -> Result<(), &'static [u8]> {
        self.misses += 1;
        self.keys_bytes += keys.iter().map(|(_, key)| key.len()).sum::<usize>();
        if self.misses > MISSES_MAX || self.keys_bytes > KEYS_BYTES_MAX {
            return Err(TOO_MANY);
        }
        let (exists, _) = find(b"exists").expect("EXISTS is in the command table");
        for (db, key) in keys {
            let arguments = [&b"EXISTS"[..], &key];
            let probe = Request::of(exists, db, Proto::Resp2, arguments.into_iter());
            self.probes.push(probe);
        }
        Ok(())
    }

    /// What the participants must admit before `transaction` runs again.
    pub(super) fn added_to(&self, transaction: &Transaction) -> Transaction {
        if self.probes.is_empty() {
            return transaction.clone();
        }
        let requests = transaction.requests.iter().chain(&self.probes);
        Transaction {
            requests: requests.cloned().collect(),
            ..transaction.clone()
        }
    }
}
