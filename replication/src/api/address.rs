//! Peer addresses: `HOST:PORT` or `unix:PATH`.

use crate::{Error, MEMBERS_MAX};
use std::net::SocketAddr;
use std::path::Path;

const SOCKET_PATH_BYTES_MAX: usize = 107;

/// The path of a peer address that is a Unix socket.
pub fn socket_path(address: &str) -> Option<&Path> {
    address
        .strip_prefix("unix:")
        .map(Path::new)
        .filter(|path| path.is_absolute())
}

/// Checks that peers can dial `address`.
pub fn check_address(address: &str) -> Result<(), String> {
    if let Some(path) = socket_path(address) {
        let is_plain = address
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b",#=".contains(&byte));
        let rule = format!(
            "at most {SOCKET_PATH_BYTES_MAX} ASCII characters, without spaces, commas, # and ="
        );
        let is_valid = is_plain && path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX;
        return if is_valid {
            Ok(())
        } else {
            Err(format!(
                "invalid peer address {address:?}: a socket's path has {rule}"
            ))
        };
    }
    let is_host = |host: &str| {
        (1..=253).contains(&host.len())
            && host
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    };
    let is_valid = match address.parse::<SocketAddr>() {
        Ok(parsed) if parsed.ip().is_unspecified() => {
            return Err(format!(
                "peers cannot connect to the wildcard address {address}"
            ));
        }
        Ok(parsed) => parsed.port() != 0,
        Err(_) => address.split_once(':').is_some_and(|(host, port)| {
            is_host(host) && port.parse::<u16>().is_ok_and(|port| port != 0)
        }),
    };
    if is_valid {
        Ok(())
    } else {
        Err(format!(
            "invalid peer address {address:?}: expected HOST:PORT, or unix: and an absolute path"
        ))
    }
}

/// Parses peer addresses that are separated by commas or white space. `#` starts a comment, and
/// duplicates are dropped.
pub fn parse_peers(text: &str) -> Result<Vec<String>, Error> {
    let lines = text
        .split(['\n', '\r'])
        .map(|line| line.split_once('#').map_or(line, |(before, _)| before));
    let mut peers: Vec<String> = Vec::new();
    for address in lines
        .flat_map(|line| line.split(','))
        .flat_map(str::split_whitespace)
    {
        check_address(address).map_err(Error::Config)?;
        if !peers.iter().any(|peer| peer == address) {
            peers.push(address.to_owned());
        }
        if peers.len() > MEMBERS_MAX {
            return Err(Error::Config(format!(
                "a replica set has at most {MEMBERS_MAX} members"
            )));
        }
    }
    Ok(peers)
}
