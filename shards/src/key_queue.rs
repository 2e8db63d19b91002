//! A queue of keys that have yet to be reported to the engine, such as expired or evicted ones.

use crate::key::Db;

/// Keys in the order of their arrival, in one buffer. The default queue is disabled.
#[derive(Debug, Default)]
pub(crate) struct KeyQueue {
    /// A disabled queue drops what is pushed, so nothing has to drain it.
    is_enabled: bool,
    /// Each key's database and length. The keys are concatenated in `keys`.
    lens: Vec<(Db, usize)>,
    keys: Vec<u8>,
}

impl KeyQueue {
    pub(crate) fn new(is_enabled: bool) -> KeyQueue {
        KeyQueue {
            is_enabled,
            ..KeyQueue::default()
        }
    }

    #[inline(always)]
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.lens.is_empty()
    }

    #[inline]
    pub(crate) fn push(&mut self, db: Db, key: &[u8]) {
        if self.is_enabled {
            self.lens.push((db, key.len()));
            self.keys.extend_from_slice(key);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Db, &[u8])> {
        let mut keys = &self.keys[..];
        self.lens.iter().map(move |&(db, len)| {
            let (key, rest) = keys.split_at(len);
            keys = rest;
            (db, key)
        })
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.lens.clear();
        self.keys.clear();
    }

    /// Passes each key to `take`, and empties the queue.
    #[inline]
    pub(crate) fn drain(&mut self, take: &mut dyn FnMut(Db, &[u8])) {
        if self.lens.is_empty() {
            return;
        }
        let mut keys = &self.keys[..];
        for (db, len) in self.lens.drain(..) {
            let (key, rest) = keys.split_at(len);
            take(db, key);
            keys = rest;
        }
        self.keys.clear();
    }
}
