//! The keys and hash fields that have expired, until the engine has propagated their removal.

use crate::key::Db;
use crate::key_queue::KeyQueue;

/// A hash field that has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiredField<'a> {
    /// The database of its hash.
    pub db: Db,
    /// The key of its hash.
    pub key: &'a [u8],
    /// The field's name.
    pub name: &'a [u8],
}

/// What has expired since it was last drained. The default records nothing.
#[derive(Default)]
pub(crate) struct ExpiryReports {
    keys: KeyQueue,
    /// For each expired field, the key of its hash and its name, at the same position.
    field_keys: KeyQueue,
    field_names: KeyQueue,
}

impl ExpiryReports {
    pub(crate) fn new(is_enabled: bool) -> ExpiryReports {
        ExpiryReports {
            keys: KeyQueue::new(is_enabled),
            field_keys: KeyQueue::new(is_enabled),
            field_names: KeyQueue::new(is_enabled),
        }
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.field_keys.is_empty()
    }

    #[inline]
    pub(crate) fn push_key(&mut self, db: Db, key: &[u8]) {
        self.keys.push(db, key);
    }

    pub(crate) fn push_field(&mut self, db: Db, key: &[u8], name: &[u8]) {
        self.field_keys.push(db, key);
        self.field_names.push(db, name);
    }

    #[inline(always)]
    pub(crate) fn drain_keys(&mut self, take: &mut dyn FnMut(Db, &[u8])) {
        self.keys.drain(take);
    }

    #[inline(always)]
    pub(crate) fn drain_fields(&mut self, take: &mut dyn FnMut(ExpiredField<'_>)) {
        if self.field_keys.is_empty() {
            return;
        }
        for ((db, key), (_, name)) in self.field_keys.iter().zip(self.field_names.iter()) {
            take(ExpiredField { db, key, name });
        }
        self.field_keys.clear();
        self.field_names.clear();
    }
}
