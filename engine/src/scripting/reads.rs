//! Keys that scripts read on behalf of a client with `CLIENT TRACKING` enabled.

use base::request::Request;
use shards::command::changes::written_keys;
use shards::command::{COMMANDS_BY_NUMBER, Flags, keys_of};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The keys to invalidate, or `None` for all.
type Invalidation = Option<Arc<[Arc<[u8]>]>>;

/// The memory limit for one transaction's keys. Beyond it, the client's whole cache is invalidated.
const BYTES_MAX: usize = 16 << 20;

/// Approximate memory per key, besides its name.
const KEY_OVERHEAD_BYTES: usize = 48;

/// The keys that a transaction's scripts read, whether declared or not.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptReads {
    /// Each key, and whether the transaction wrote it after reading it.
    keys: BTreeMap<Box<[u8]>, bool>,
    bytes: usize,
}

impl ScriptReads {
    /// Records the keys of a read-only command.
    pub(crate) fn record_read(&mut self, request: &Request) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let args = request.args();
        if !command.flags.has(Flags::READONLY) {
            return;
        }
        for key in keys_of(command, args).map(|index| args.get(index)) {
            if self.bytes <= BYTES_MAX && !self.keys.contains_key(key) {
                self.bytes += key.len() + KEY_OVERHEAD_BYTES;
                self.keys.insert(key.into(), false);
            }
        }
    }

    /// Marks the keys that a write command may change as stale, if they were read before.
    pub(crate) fn record_write(&mut self, request: &Request) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if self.keys.is_empty() || !command.flags.has(Flags::WRITE) {
            return;
        }
        for (_, key) in written_keys(command, request.args(), request.db) {
            if let Some(is_stale) = self.keys.get_mut(key) {
                *is_stale = true;
            }
        }
    }

    /// The keys to add to their owners' tracking tables.
    pub(crate) fn keys(&self) -> Vec<Box<[u8]>> {
        self.keys.keys().cloned().collect()
    }

    /// The invalidations that must follow the transaction's reply.
    pub(crate) fn invalidations(&self) -> Vec<Invalidation> {
        if self.bytes > BYTES_MAX {
            return vec![None];
        }
        self.keys
            .iter()
            .filter(|(_, is_stale)| **is_stale)
            .map(|(key, _)| Some([Arc::from(&**key)].into()))
            .collect()
    }
}
