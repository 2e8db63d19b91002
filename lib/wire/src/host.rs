//! Catches a port or a whole address that was given in place of a host.

/// Fails with advice if `host` cannot be what the user meant. Call it before resolving a name.
///
/// The resolver reads a bare number as an IPv4 address: `7103` is 0.0.27.191. A client would
/// connect to that host, and send it the password.
pub fn check_host(host: &str) -> Result<(), String> {
    let is_port = |text: &str| text.parse::<u16>().is_ok_and(|port| port != 0);
    if is_port(host) {
        return Err(format!(
            "{host} is a port, not a host; this machine is 127.0.0.1"
        ));
    }
    // An IPv6 address has at least two colons.
    match host.split_once(':') {
        Some((_, port)) if is_port(port) => Err(format!(
            "the host must not include the port; give {port} separately"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_no_host() {
        for host in ["7103", "1", "65535", "127.0.0.1:7103", "cache:6379"] {
            assert!(check_host(host).is_err(), "{host}");
        }
        for host in [
            "localhost",
            "10.0.0.1",
            "0",
            "::1",
            "fe80::1:7103",
            "7103.a",
        ] {
            assert_eq!(check_host(host), Ok(()), "{host}");
        }
    }
}
