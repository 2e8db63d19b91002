//! An insertion-ordered map, because ACL rules are listed and saved in the order they were given.
//!
//! One request can contain hundreds of thousands of rules, so lookup, insertion and removal are
//! O(log n).

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::RangeBounds;

/// An insertion-ordered map. Keys are stored twice, so they should be small or reference-counted.
#[derive(Clone, Debug)]
pub struct OrderedMap<K, V> {
    /// Keyed by insertion sequence number.
    entries: BTreeMap<u64, (K, V)>,
    numbers: BTreeMap<K, u64>,
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> OrderedMap<K, V> {
        OrderedMap {
            entries: BTreeMap::new(),
            numbers: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone, V> OrderedMap<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the map contains `key`.
    pub fn contains<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.numbers.contains_key(key)
    }

    /// The value for `key`. Modifying it does not change the order.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.entries
            .get_mut(self.numbers.get(key)?)
            .map(|(_, value)| value)
    }

    /// Appends an entry, removing any existing entry with the same key.
    pub fn push(&mut self, key: K, value: V) {
        let number = self
            .entries
            .last_key_value()
            .map_or(0, |(last, _)| last + 1);
        if let Some(before) = self.numbers.insert(key.clone(), number) {
            self.entries.remove(&before);
        }
        self.entries.insert(number, (key, value));
    }

    /// Removes an entry and returns whether it existed.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.numbers
            .remove(key)
            .and_then(|number| self.entries.remove(&number))
            .is_some()
    }

    /// The entries in insertion order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&K, &V)> + Clone {
        self.entries.values().map(|(key, value)| (key, value))
    }

    /// The keys in insertion order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// The keys in `range`, in key order.
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> impl Iterator<Item = &K>
    where
        K: Borrow<Q>,
    {
        self.numbers.range(range).map(|(key, _)| key)
    }
}

/// Maps are equal if they have the same entries in the same order.
impl<K: Ord + Clone, V: PartialEq> PartialEq for OrderedMap<K, V> {
    fn eq(&self, other: &OrderedMap<K, V>) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Eq> Eq for OrderedMap<K, V> {}

impl<K: Ord + Clone, V> FromIterator<(K, V)> for OrderedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> OrderedMap<K, V> {
        let mut map = OrderedMap::default();
        entries
            .into_iter()
            .for_each(|(key, value)| map.push(key, value));
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::cmp::Ordering;

    #[test]
    fn preserves_insertion_order() {
        let mut map: OrderedMap<&str, u8> = [("b", 1), ("a", 2), ("c", 3)].into_iter().collect();
        *map.get_mut("a").expect("the key was inserted") = 4;
        assert_eq!(
            map.iter().collect::<Vec<_>>(),
            [(&"b", &1), (&"a", &4), (&"c", &3)]
        );
        map.push("b", 5);
        assert!(
            map.remove("a") && !map.remove("a") && !map.contains("a") && map.get_mut("a").is_none()
        );
        assert_eq!(map.iter().collect::<Vec<_>>(), [(&"c", &3), (&"b", &5)]);
        assert_eq!(map.range("b"..).collect::<Vec<_>>(), [&"b", &"c"]);
        assert_eq!((map.len(), map.is_empty()), (2, false));
        assert_eq!(
            map,
            [("c", 3), ("b", 5)].into_iter().collect(),
            "equality ignores removed entries"
        );
        assert_ne!(map, [("b", 5), ("c", 3)].into_iter().collect());
    }

    thread_local!(static COMPARED: Cell<u64> = const { Cell::new(0) });

    /// A key that counts comparisons.
    #[derive(Clone, PartialEq, Eq)]
    struct Counting(u64);

    impl Ord for Counting {
        fn cmp(&self, other: &Counting) -> Ordering {
            COMPARED.set(COMPARED.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for Counting {
        fn partial_cmp(&self, other: &Counting) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    #[test]
    fn operations_take_logarithmic_comparisons() {
        const COUNT: u64 = 20_000;
        let mut map = OrderedMap::default();
        for number in (0..COUNT).chain(0..COUNT) {
            // Inserts each key twice, in scrambled order.
            map.push(Counting(number * 7919 % COUNT), ());
        }
        assert!((0..COUNT).all(|number| map.remove(&Counting(number))));
        assert!(
            map.is_empty() && COMPARED.get() < 3 * COUNT * 60,
            "{} comparisons",
            COMPARED.get()
        );
    }
}
