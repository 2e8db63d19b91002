//! The store's keys and records, which are part of the disk format. `0` stands for a zero byte.
//!
//! The versioned keys, as key → value:
//!
//! - `m` machine `0` version (big-endian) → The canonical definition
//! - `i` ID → [`Instance`]. The key's versions are the instance's history, and its deadline is the
//!   timeout or expiry.
//!
//! The unversioned rows:
//!
//! - `x` machine `0` state `0` ID → None. An instance has four rows: an empty machine or state
//!   matches any.
//! - `k` operation, ID `0` idempotency key → The request's fingerprint, then the reply
//! - `c` setting → A big-endian number
//! - `s` → In a root store that others have replaced: a version byte (1) and their number

use rkyv::with::AsString;
use rkyv::{Archive, Serialize};
use store::{Error, Result, Revision, Store, record};

pub(crate) const MACHINES: &[u8] = b"m";
pub(crate) const INSTANCES: &[u8] = b"i";
pub(crate) const IDEMPOTENCY_KEYS: &[u8] = b"k";
pub(crate) const SETTINGS: &[u8] = b"c";
pub(crate) const CLAIM: &[u8] = b"s";

/// What produced a version of an instance.
#[derive(Archive, Serialize, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Cause {
    #[default]
    Create,
    Event,
    Timeout,
    Migrate,
    /// The version is a tombstone.
    Delete,
}

/// An instance, and the change that led to it. An empty string means "none".
#[derive(Archive, Serialize, Clone, Copy, Default)]
pub(crate) struct Instance<'a> {
    #[rkyv(with = AsString)]
    pub(crate) machine: &'a str,
    pub(crate) version: u32,
    #[rkyv(with = AsString)]
    pub(crate) state: &'a str,
    #[rkyv(with = AsString)]
    pub(crate) context: &'a str,
    pub(crate) created_at: u64,
    pub(crate) updated_at: u64,
    /// Timeouts and retention count from this time.
    pub(crate) entered_at: u64,
    pub(crate) cause: Cause,
    pub(crate) from_version: u32,
    #[rkyv(with = AsString)]
    pub(crate) from_state: &'a str,
    #[rkyv(with = AsString)]
    pub(crate) event: &'a str,
    #[rkyv(with = AsString)]
    pub(crate) event_id: &'a str,
    #[rkyv(with = AsString)]
    pub(crate) payload: &'a str,
    #[rkyv(with = AsString)]
    pub(crate) idempotency_key: &'a str,
}

impl<'a> Instance<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Instance<'a>> {
        let stored = record::read::<Instance<'a>>(bytes)?;
        Ok(Instance {
            machine: &stored.machine,
            version: stored.version.into(),
            state: &stored.state,
            context: &stored.context,
            created_at: stored.created_at.into(),
            updated_at: stored.updated_at.into(),
            entered_at: stored.entered_at.into(),
            cause: match stored.cause {
                ArchivedCause::Create => Cause::Create,
                ArchivedCause::Event => Cause::Event,
                ArchivedCause::Timeout => Cause::Timeout,
                ArchivedCause::Migrate => Cause::Migrate,
                ArchivedCause::Delete => Cause::Delete,
            },
            from_version: stored.from_version.into(),
            from_state: &stored.from_state,
            event: &stored.event,
            event_id: &stored.event_id,
            payload: &stored.payload,
            idempotency_key: &stored.idempotency_key,
        })
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.cause == Cause::Delete
    }

    /// Fails for a tombstone.
    pub(crate) fn live(self, id: &str) -> Result<Instance<'a>> {
        if self.is_deleted() {
            Err(instance_not_found(id))
        } else {
            Ok(self)
        }
    }

    /// The basis of the next version.
    pub(crate) fn successor(&self, cause: Cause, now: u64) -> Instance<'a> {
        let from_version = self.version;
        let from_state = self.state;
        let updated_at = now.max(self.updated_at);
        Instance {
            cause,
            from_version,
            from_state,
            updated_at,
            event: "",
            payload: "",
            idempotency_key: "",
            ..*self
        }
    }

    /// The machine and state of each of its index rows.
    pub(crate) fn index_entries(&self) -> Vec<(&'a str, &'a str)> {
        if self.is_deleted() {
            Vec::new()
        } else {
            vec![
                ("", ""),
                (self.machine, ""),
                ("", self.state),
                (self.machine, self.state),
            ]
        }
    }
}

/// Copies an instance's record or tombstone, so that the caller can write to the store while
/// reading it. Also returns its offset.
pub(crate) fn copy_instance(store: &Store, id: &str) -> Result<(Vec<u8>, Revision)> {
    store
        .get(&instance_key(id))
        .map(|entry| (entry.value.to_vec(), entry.mod_revision))
        .ok_or_else(|| instance_not_found(id))
}

pub(crate) fn instance_not_found(id: &str) -> Error {
    Error::new("INSTANCE_NOT_FOUND", format!("instance not found: {id}"))
}

pub(crate) fn instance_key(id: &str) -> Vec<u8> {
    [INSTANCES, id.as_bytes()].concat()
}

/// With an empty `id`, this is the prefix of all matching rows.
pub(crate) fn index_key(machine: &str, state: &str, id: &str) -> Vec<u8> {
    ["x", machine, "\0", state, "\0", id].concat().into()
}

pub(crate) fn machine_prefix(name: &str) -> Vec<u8> {
    [MACHINES, name.as_bytes(), b"\0"].concat()
}

pub(crate) fn machine_key(name: &str, version: u32) -> Vec<u8> {
    [MACHINES, name.as_bytes(), b"\0", &version.to_be_bytes()].concat()
}

pub(crate) fn split_machine_key(key: &[u8]) -> Result<(&str, u32)> {
    let Some(([_, name @ .., 0], version)) = key.split_last_chunk() else {
        return Err(corrupt());
    };
    Ok((text(name)?, u32::from_be_bytes(*version)))
}

pub(crate) fn text(stored: &[u8]) -> Result<&str> {
    str::from_utf8(stored).map_err(|_| corrupt())
}

pub(crate) fn corrupt() -> Error {
    Error::new("CORRUPT", "a stored state machine record is malformed")
}
