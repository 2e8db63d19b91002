//! `bind` and `port`: Redis' words for addresses, and the addresses that they mean here.

use super::Settings;
use netio::Listen;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The words of `bind`: between spaces, as Redis has them, or between commas, as lists of the configuration file are joined.
///
/// # Errors
/// Says which word is no address.
pub fn bind_words(text: &str) -> Result<Vec<String>, String> {
    text.split([',', ' ']).filter(|word| !word.is_empty()).map(bind_word).collect()
}

/// One of them: an address, `*` for all of IPv4 or `::*` for all of IPv6, and `-` in front if it may be missing.
///
/// # Errors
/// If it is none of these.
pub fn bind_word(word: &str) -> Result<String, String> {
    match address_of(word) {
        Some(_) => Ok(word.to_owned()),
        None => Err(format!("Failed to bind to specified addresses: {word} is no address")),
    }
}

fn address_of(word: &str) -> Option<IpAddr> {
    match word.strip_prefix('-').unwrap_or(word) {
        "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Some(Ipv6Addr::UNSPECIFIED.into()),
        address => address.parse().ok(),
    }
}

/// The addresses of such words, without those that may be missing and are.
pub fn addresses(words: &[String]) -> Vec<IpAddr> {
    let is_there = |address: &IpAddr| UdpSocket::bind((*address, 0)).is_ok();
    let found = words.iter().filter_map(|word| address_of(word).filter(|address| !word.starts_with('-') || is_there(address)));
    found.collect()
}

impl Settings {
    /// Listens for TCP at these words' addresses and this port, and nowhere else; nowhere at all without a word, or at port 0.
    ///
    /// # Errors
    /// If a core has the port for itself.
    pub(super) fn listen_at(&mut self, bind: Vec<String>, port: u16) -> Result<(), String> {
        let is_own = |first: u16| port.checked_sub(first).is_some_and(|core| usize::from(core) < self.cpus.len());
        if self.cluster_port_first.is_some_and(is_own) {
            return Err("Unable to listen on this port: it is a core's own, see cluster-port-first".into());
        }
        if port != 0 && self.tls.port == Some(port) {
            return Err("Unable to listen on this port: TLS is spoken there, see tls-port".into());
        }
        let found = if port == 0 { Vec::new() } else { addresses(&bind) };
        self.listens.retain(|at| matches!(at, Listen::Unix { .. }));
        self.listens.splice(0..0, found.into_iter().map(|address| Listen::Tcp(SocketAddr::new(address, port))));
        (self.bind, self.port) = (bind, port);
        Ok(())
    }
}
