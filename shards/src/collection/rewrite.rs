//! Rewrites a value as commands that rebuild it, for replicas and migration targets.

use crate::number::Digits;
use crate::value::{Emit, Stored, ValueType, with_type};

/// Maximum arguments per command, excluding its name and key. Even, so that pairs stay together.
pub(crate) const ARGS_MAX: usize = 128;
/// A command ends once it reaches this size. A single element or pair may exceed it.
const BYTES_MAX: usize = 64 * 1024;

/// Rewrites a value as one `RESTORE`.
pub(crate) fn as_restore(value: Stored<'_>, emit: &mut Emit<'_>) {
    let at = value.expires_at().unwrap_or_else(|| Digits::of_u64(0));
    let mut payload = Vec::new();
    with_type!(value.value_type(), T => T::dump(value, &mut payload));
    emit(&[
        b"RESTORE",
        value.record.key(),
        at.as_bytes(),
        &payload,
        b"REPLACE",
        b"ABSTTL",
    ]);
}

/// Rewrites a collection as `DEL`, then calls of `command` with the arguments that `fill` adds,
/// then its expiry time.
pub(crate) fn in_batches(
    value: Stored<'_>,
    command: &[u8],
    emit: &mut Emit<'_>,
    fill: impl FnOnce(&mut Batch<'_>),
) {
    let key = value.record.key();
    emit(&[b"DEL", key]);
    let mut batch = Batch {
        head: [command, key],
        emit,
        args: Vec::new(),
        bytes: Vec::new(),
    };
    fill(&mut batch);
    batch.flush();
    if let Some(at) = value.expires_at() {
        emit(&[b"PEXPIREAT", key, at.as_bytes()]);
    }
}

/// The elements buffered for one command.
pub(crate) struct Batch<'a> {
    /// The command's name and key.
    head: [&'a [u8]; 2],
    emit: &'a mut Emit<'a>,
    /// Lengths of the arguments in `bytes`.
    args: Vec<usize>,
    bytes: Vec<u8>,
}

impl Batch<'_> {
    /// Adds arguments that must stay in one command.
    pub(crate) fn add(&mut self, args: &[&[u8]]) {
        for arg in args {
            self.args.push(arg.len());
            self.bytes.extend_from_slice(arg);
        }
        if self.args.len() >= ARGS_MAX || self.bytes.len() >= BYTES_MAX {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if self.args.is_empty() {
            return;
        }
        let mut command = self.head.to_vec();
        let mut rest = &self.bytes[..];
        for length in self.args.drain(..) {
            let (arg, after) = rest.split_at(length);
            command.push(arg);
            rest = after;
        }
        (self.emit)(&command);
        self.bytes.clear();
    }
}
