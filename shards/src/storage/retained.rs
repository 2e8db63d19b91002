//! A map that can grow while its values are borrowed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Byte strings by key. Adding one needs only a shared reference, and removing one an exclusive
/// reference.
pub(crate) struct Retained<K>(Mutex<State<K>>);

struct State<K> {
    values: BTreeMap<K, Vec<u8>>,
    bytes: usize,
}

impl<K: Ord + Copy> Retained<K> {
    pub(crate) fn new() -> Retained<K> {
        Retained(Mutex::new(State {
            values: BTreeMap::new(),
            bytes: 0,
        }))
    }

    pub(crate) fn get(&self, key: K) -> Option<&[u8]> {
        let state = self.lock();
        let value = state.values.get(&key)?;
        // SAFETY: a vector's contents stay in place when the map moves it, and only methods with
        // `&mut self` change or drop one.
        Some(unsafe { std::slice::from_raw_parts(value.as_ptr(), value.len()) })
    }

    pub(crate) fn get_or_insert_with(&self, key: K, make: impl FnOnce() -> Vec<u8>) -> &[u8] {
        self.get(key).unwrap_or_else(|| {
            let value = make();
            let mut state = self.lock();
            state.bytes += value.len();
            let value = state.values.entry(key).or_insert(value);
            // SAFETY: as in `get`.
            unsafe { std::slice::from_raw_parts(value.as_ptr(), value.len()) }
        })
    }

    pub(crate) fn remove(&mut self, key: K) {
        let state = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        state.bytes -= state.values.remove(&key).map_or(0, |value| value.len());
    }

    /// Removes all values if together they are longer than `bytes_max`.
    #[inline]
    pub(crate) fn clear_above(&mut self, bytes_max: usize) {
        if self
            .0
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
            .bytes
            > bytes_max
        {
            *self = Retained::new();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
