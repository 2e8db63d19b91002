//! Redirects: `MOVED slot host:port` and `ASK slot host:port`.

use super::code::{Code, split};
use crate::slot::{SLOT_COUNT, Slot};
use std::fmt;

/// Names the node that serves a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect<'a> {
    /// Whether it applies to one request (`ASK`), or from now on (`MOVED`).
    pub is_ask: bool,
    /// The slot of the request's keys.
    pub slot: Slot,
    /// As sent, so an IPv6 address has no brackets. If it is empty, it means the host that replied.
    pub host: &'a str,
    /// The TCP port.
    pub port: u16,
}

impl<'a> Redirect<'a> {
    /// A permanent redirect.
    pub fn moved(slot: Slot, host: &'a str, port: u16) -> Redirect<'a> {
        Redirect {
            is_ask: false,
            slot,
            host,
            port,
        }
    }

    /// Parses an error's text. `None` for any other error.
    pub fn parse(text: &'a str) -> Option<Redirect<'a>> {
        let is_ask = match Code::of(text) {
            Code::Moved => false,
            Code::Ask => true,
            _ => return None,
        };
        let (_, message) = split(text);
        let mut fields = message.split(' ');
        let slot: u16 = fields.next()?.parse().ok()?;
        if slot >= SLOT_COUNT {
            return None;
        }
        let (host, port) = split_address(fields.next()?)?;
        Some(Redirect {
            is_ask,
            slot: Slot(slot),
            host,
            port,
        })
    }

    /// Like [`Redirect::parse`], for a client of Corewheel, which never sends `ASK`.
    pub fn parse_moved(text: &'a str) -> Option<Redirect<'a>> {
        Redirect::parse(text).filter(|redirect| !redirect.is_ask)
    }

    /// `host:port`, as sent.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

impl fmt::Display for Redirect<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = if self.is_ask { "ASK" } else { "MOVED" };
        write!(f, "{code} {} {}:{}", self.slot.0, self.host, self.port)
    }
}

/// Splits the address of a redirect into its host and its port.
pub fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}
