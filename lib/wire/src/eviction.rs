//! Tells from a server's replies whether a namespace evicts keys. Tools warn about that where an
//! evicted key could replace a copy elsewhere.

/// `policy` is the `eviction` field of `NAMESPACE INFO`. If the namespace has no policy of its own,
/// `memory_info` is called to fetch `INFO memory`.
pub fn evicts<E>(policy: &str, memory_info: impl FnOnce() -> Result<String, E>) -> Result<bool, E> {
    if policy != "default" {
        return Ok(policy != "noeviction");
    }
    let info = memory_info()?;
    let keeps_keys = info
        .lines()
        .any(|line| line == "maxmemory_policy:noeviction");
    Ok(!keeps_keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_is_asked_only_for_the_default_policy() {
        let denied = || Err("denied");
        assert_eq!(evicts("noeviction", denied), Ok(false));
        assert_eq!(evicts("allkeys-lru", denied), Ok(true));
        assert_eq!(evicts("default", denied), Err("denied"));
        for (policy, expected) in [("noeviction", false), ("volatile-lru", true)] {
            let info = format!("# Memory\r\nmaxmemory_policy:{policy}\r\n");
            assert_eq!(evicts::<()>("default", || Ok(info)), Ok(expected));
        }
    }
}
