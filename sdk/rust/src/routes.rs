//! In a sharded cluster, the address that each store was last redirected to. A wrong entry costs
//! only another redirect.

use std::collections::HashMap;

use redis::{Arg, Cmd};

use crate::nodes::Address;

const ROUTES_MAX: usize = 10_000;
const STORE_BYTES_MAX: usize = 1000;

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
        let (name, first) = (
            arguments().next().unwrap_or_default(),
            arguments().nth(1).unwrap_or_default(),
        );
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
                    [b"SM ", &crc16(hash_tag(id)).to_le_bytes()[..1]].concat()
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

    /// `redirect` is the text after `MOVED`: a slot and an address.
    pub(crate) fn learn(&mut self, store: &Store, redirect: &str) {
        if self.0.len() >= ROUTES_MAX {
            self.0.clear();
        }
        let address = redirect
            .rsplit(' ')
            .next()
            .and_then(|address| address.rsplit_once(':'));
        if let Some((host, Ok(port))) = address.map(|(host, port)| (host, port.parse())) {
            self.0.insert(store.clone(), (host.to_owned(), port));
        }
    }
}

fn hash_tag(id: &[u8]) -> &[u8] {
    let rest = id
        .splitn(2, |byte| *byte == b'{')
        .nth(1)
        .unwrap_or_default();
    rest.iter()
        .position(|byte| *byte == b'}')
        .filter(|end| *end > 0)
        .map_or(id, |end| &rest[..end])
}

fn crc16(bytes: &[u8]) -> u16 {
    let shift = |crc: u16, _| {
        if crc & 0x8000 == 0 {
            crc << 1
        } else {
            (crc << 1) ^ 0x1021
        }
    };
    bytes.iter().fold(0, |crc, byte| {
        (0..8).fold(crc ^ (u16::from(*byte) << 8), shift)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_are_routed_by_slot() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        assert_eq!(
            [b"a{b}c", b"a{}bc", b"a{bcd"].map(|id| hash_tag(id)),
            [&b"b"[..], b"a{}bc", b"a{bcd"]
        );
        let create = Store::of(redis::cmd("SM.CREATE").arg(&["order", "ID", "{ada}1"]));
        assert!(create == Store::of(redis::cmd("SM.GET").arg("{ada}2")));
        assert!(create != Store::of(redis::cmd("SM.GET").arg("order")));
    }
}
