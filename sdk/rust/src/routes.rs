//! In a sharded cluster, the address that each store was last redirected to. A wrong entry costs
//! only another redirect.

use std::collections::HashMap;

use redis::{Arg, Cmd};
use wire::Redirect;
use wire::slot::Slot;

use crate::nodes::Address;

const ROUTES_MAX: usize = 10_000;
const STORE_BYTES_MAX: usize = 1000;
const PARTITION_SLOTS: u16 = 64;

/// Commands with the same value are expected to have the same owner.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Store(Vec<u8>);

impl Store {
    pub(crate) fn of(command: &Cmd) -> Store {
        let arguments = || {
            command.args_iter().filter_map(|argument| {
                if let Arg::Simple(bytes) = argument {
                    Some(bytes)
                } else {
                    None
                }
            })
        };
        let name = arguments().next().unwrap_or_default();
        let first = arguments().nth(1).unwrap_or_default();
        if matches!(
            name,
            b"CACHE.GET" | b"CACHE.RELEASE" | b"CACHE.SET" | b"DEL"
        ) {
            let partition = Slot::of(first).0 / PARTITION_SLOTS;
            return Store(format!("partition {partition}").into_bytes());
        }
        Store(
            match name
                .iter()
                .position(|byte| *byte == b'.')
                .map(|dot| &name[..dot])
            {
                Some(b"SM") => {
                    // The low byte of an ID's slot decides its store, however many the namespace
                    // has.
                    let id = arguments()
                        .skip_while(|argument| *argument != b"ID")
                        .nth(1)
                        .unwrap_or(first);
                    [b"SM ", &Slot::of(id).0.to_le_bytes()[..1]].concat()
                }
                Some(service) if service != b"JOB" => service.to_vec(),
                service => [
                    service.unwrap_or(name),
                    b" ",
                    &first[..first.len().min(STORE_BYTES_MAX)],
                ]
                .concat(),
            },
        )
    }
}

#[derive(Default)]
pub(crate) struct Routes(HashMap<Store, Address>);

impl Routes {
    pub(crate) fn owner(&self, store: &Store) -> Option<Address> {
        self.0.get(store).cloned()
    }

    pub(crate) fn forget(&mut self, store: &Store) {
        self.0.remove(store);
    }

    pub(crate) fn learn(&mut self, store: &Store, redirect: &Redirect<'_>) {
        if self.0.len() >= ROUTES_MAX {
            self.0.clear();
        }
        let address = (redirect.host.to_owned(), redirect.port);
        self.0.insert(store.clone(), address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_values_are_routed_by_partition() {
        let get = Store::of(redis::cmd("CACHE.GET").arg("{ada}1"));
        assert!(get == Store::of(redis::cmd("CACHE.SET").arg("{ada}2")));
        assert!(get != Store::of(redis::cmd("CACHE.GET").arg("order")));
    }

    #[test]
    fn instances_are_routed_by_slot() {
        let create = Store::of(redis::cmd("SM.CREATE").arg(&["order", "ID", "{ada}1"]));
        assert!(create == Store::of(redis::cmd("SM.GET").arg("{ada}2")));
        assert!(create != Store::of(redis::cmd("SM.GET").arg("order")));
    }
}
