//! How a service that spreads a namespace over several stores chooses the store of a request.
//!
//! A namespace starts in the service's *root* store, whose slot is the same in all namespaces.
//! While that is empty, the namespace can get a fixed number of stores of its own.

use crate::Result;

/// The most stores of one namespace.
pub const STORES_MAX: u8 = 64;

/// Finds the target of a request from the command's name and its arguments.
pub type Locator = fn(&str, &[&[u8]], Layout) -> Result<Target>;

/// A namespace's stores.
#[derive(Clone, Copy, Debug, Default)]
pub struct Layout {
    /// The number of its own stores, or 0 if it uses the root store.
    pub count: u8,
    /// Whether the server can give it stores of its own.
    pub can_claim: bool,
    /// Whether it gets one without asking.
    pub claims_by_default: bool,
}

/// Where a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The root store, whatever the layout.
    Root,
    /// The store with this index. Without stores of the namespace's own, store 0 is the root store.
    Store(u8),
    /// The coordinator, which sends requests to the stores.
    Coordinator,
}

/// The name of a namespace's own store, after that of the service. Its hash tag selects a
/// partition. This is part of the disk format.
pub fn store_name(index: u8, count: u8, tag: u16) -> String {
    format!("{index}/{count}/{{{tag}}}")
}

/// The index and count in a [`store_name`]. The root store is the only one of its namespace.
pub fn position(name: &[u8]) -> (u8, u8) {
    let mut numbers = name
        .split(|byte| *byte == b'/')
        .map_while(|part| str::from_utf8(part).ok()?.parse().ok());
    numbers.next().zip(numbers.next()).unwrap_or((0, 1))
}
