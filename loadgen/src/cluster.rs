//! Client-side Redis Cluster support: the slot map and redirections.

use std::net::SocketAddr;

use wire::{Redirect, Value};

use crate::control::Control;

const SLOT_COUNT: usize = wire::slot::SLOT_COUNT as usize;

/// The slot map and node addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Addresses, by node number.
    pub(crate) nodes: Vec<SocketAddr>,
    /// Node number of each slot.
    pub(crate) owner: Vec<u16>,
}

impl Layout {
    /// Fetches the layout with `CLUSTER SLOTS`. Nodes without a host use the IP address of
    /// `origin`.
    pub(crate) fn fetch(control: &mut Control, origin: SocketAddr) -> Result<Layout, String> {
        let reply = control.command(&["CLUSTER", "SLOTS"])?;
        Layout::parse(&reply, origin)
    }

    fn parse(reply: &Value, origin: SocketAddr) -> Result<Layout, String> {
        let Value::Array(ranges) = reply else {
            return Err(match reply {
                Value::Error(text) => {
                    format!("the target is not a cluster: CLUSTER SLOTS returned '{text}'")
                }
                _ => "CLUSTER SLOTS did not return an array".to_string(),
            });
        };
        let mut layout = Layout {
            nodes: Vec::new(),
            owner: vec![u16::MAX; SLOT_COUNT],
        };
        for range in ranges {
            let invalid = || "CLUSTER SLOTS returned an invalid slot range".to_string();
            let Value::Array(parts) = range else {
                return Err(invalid());
            };
            let [
                Value::Integer(first),
                Value::Integer(last),
                Value::Array(node),
                ..,
            ] = &parts[..]
            else {
                return Err(invalid());
            };
            let (Some(host), Some(Value::Integer(port))) = (node.first(), node.get(1)) else {
                return Err(invalid());
            };
            let host = match host {
                Value::Status(host) => host.clone(),
                Value::Bulk(host) => String::from_utf8_lossy(host).into_owned(),
                _ => String::new(),
            };
            let port = u16::try_from(*port).map_err(|_| invalid())?;
            let number = layout.node(address(&host, port, origin)?);
            let (Ok(first), Ok(last)) = (usize::try_from(*first), usize::try_from(*last)) else {
                return Err(invalid());
            };
            if first > last || last >= SLOT_COUNT {
                return Err(invalid());
            }
            layout.owner[first..=last].fill(number);
        }
        match layout.owner.iter().position(|&owner| owner == u16::MAX) {
            Some(slot) => Err(format!(
                "incomplete slot coverage: no node owns slot {slot}"
            )),
            None => Ok(layout),
        }
    }

    /// Returns the number of the node at `address`, adding the node if it is unknown.
    pub(crate) fn node(&mut self, address: SocketAddr) -> u16 {
        match self.nodes.iter().position(|&known| known == address) {
            Some(index) => index as u16,
            None => {
                self.nodes.push(address);
                (self.nodes.len() - 1) as u16
            }
        }
    }
}

/// A [`Redirect`] that outlives the buffer of its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Redirection {
    /// `ASK` applies to one request; `MOVED` is permanent.
    pub(crate) is_ask: bool,
    /// The redirected slot.
    pub(crate) slot: u16,
    /// Destination host. Empty means the host that replied.
    pub(crate) host: String,
    /// Port.
    pub(crate) port: u16,
}

impl Redirection {
    /// Parses `MOVED 3999 127.0.0.1:6381` or `ASK ...`.
    pub(crate) fn parse(text: &[u8]) -> Option<Redirection> {
        let redirect = Redirect::parse(std::str::from_utf8(text).ok()?)?;
        Some(Redirection {
            is_ask: redirect.is_ask,
            slot: redirect.slot.0,
            host: redirect.host.to_owned(),
            port: redirect.port,
        })
    }
}

/// Resolves `host:port`, which is usually an IP address already. An empty or `?` host means the IP
/// address of `origin`.
pub(crate) fn address(host: &str, port: u16, origin: SocketAddr) -> Result<SocketAddr, String> {
    if host.is_empty() || host == "?" {
        return Ok(SocketAddr::new(origin.ip(), port));
    }
    if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
        return Ok(SocketAddr::new(ip, port));
    }
    std::net::ToSocketAddrs::to_socket_addrs(&(host, port))
        .ok()
        .and_then(|mut found| found.next())
        .ok_or_else(|| format!("cannot resolve cluster node '{host}'"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::slot::Slot;

    const ORIGIN: &str = "127.0.0.1:7000";

    #[test]
    fn slots_match_redis() {
        // From the cluster specification: CRC16 of 123456789 is 0x31C3, and only non-empty hash
        // tags apply.
        assert_eq!(Slot::of(b"123456789"), Slot(0x31c3));
        assert_eq!(Slot::of(b"foo"), Slot(12182));
        assert_eq!(
            Slot::of(b"{user1000}.following"),
            Slot::of(b"{user1000}.followers")
        );
        assert_eq!(
            Slot::of(b"foo{}{bar}"),
            Slot(8363),
            "the whole key is hashed"
        );
        assert_eq!(Slot::of(b"foo{{bar}}zap"), Slot::of(b"{bar"));
    }

    #[test]
    fn parses_redirections() {
        assert_eq!(
            Redirection::parse(b"MOVED 3999 127.0.0.1:6381"),
            Some(Redirection {
                is_ask: false,
                slot: 3999,
                host: "127.0.0.1".into(),
                port: 6381
            })
        );
        assert_eq!(
            Redirection::parse(b"ASK 1 ::1:6381")
                .map(|redirection| (redirection.is_ask, redirection.host)),
            Some((true, "::1".into()))
        );
        for other in [
            &b"ERR MOVED"[..],
            b"MOVED",
            b"MOVED 99999 h:1",
            b"MOVED 1 h:x",
            b"MOVED 1 h",
        ] {
            assert_eq!(Redirection::parse(other), None);
        }
    }

    fn range(first: i64, last: i64, host: &str, port: i64) -> Value {
        let node = Value::Array(vec![
            Value::Bulk(host.into()),
            Value::Integer(port),
            Value::Bulk(b"id".to_vec()),
        ]);
        Value::Array(vec![Value::Integer(first), Value::Integer(last), node])
    }

    #[test]
    fn parses_and_validates_layouts() {
        let origin = ORIGIN.parse().unwrap();
        let complete = Value::Array(vec![
            range(0, 8191, "", 7000),
            range(8192, 16383, "127.0.0.1", 7001),
        ]);
        let layout = Layout::parse(&complete, origin).unwrap();
        assert_eq!(
            layout.nodes,
            [
                ORIGIN.parse::<SocketAddr>().unwrap(),
                "127.0.0.1:7001".parse().unwrap()
            ]
        );
        assert_eq!((layout.owner[8191], layout.owner[8192]), (0, 1));
        let incomplete = Value::Array(vec![range(0, 100, "127.0.0.1", 7000)]);
        assert!(
            Layout::parse(&incomplete, origin)
                .unwrap_err()
                .contains("slot 101")
        );
        let error = Value::Error("ERR This instance has cluster support disabled".into());
        assert!(
            Layout::parse(&error, origin)
                .unwrap_err()
                .contains("not a cluster")
        );
        assert!(Layout::parse(&Value::Array(vec![range(5, 99_999, "", 1)]), origin).is_err());
    }
}
