//! Hash tables for the request path, where the standard hasher costs more than the lookup. Each has
//! a random seed, as the keyspace does.

use foldhash::fast::RandomState;

pub type HashMap<K, V> = std::collections::HashMap<K, V, RandomState>;
pub type HashSet<T> = std::collections::HashSet<T, RandomState>;
