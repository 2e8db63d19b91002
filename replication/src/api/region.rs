//! What a node advertises about its region and its reads.

use crate::NodeInfo;
use std::time::Duration;

/// The tag that names a node's region.
pub const REGION_TAG: &str = "region";
/// The metadata with the bound, in milliseconds, on the staleness of a node's reads as a follower.
pub const STALENESS_KEY: &str = "staleness-ms";
const NAME_BYTES_MAX: usize = 63;

/// Validates a region's name.
pub fn check_region(name: &str) -> Result<(), String> {
    check_name("region", name)
}

/// Applies the rules for a region's name to that of `what`.
pub fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_valid {
        Ok(())
    } else {
        Err(format!(
            "a {what}'s name has 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'"
        ))
    }
}

impl NodeInfo {
    /// The node's region. A tag that is not a valid name is only a label.
    pub fn region(&self) -> Option<&str> {
        self.tags
            .get(REGION_TAG)
            .map(String::as_str)
            .filter(|name| check_region(name).is_ok())
    }

    /// Whether both nodes have a region, and not the same.
    pub(crate) fn is_remote(&self, other: &NodeInfo) -> bool {
        self.region()
            .is_some_and(|own| other.region().is_some_and(|theirs| own != theirs))
    }

    pub(crate) fn staleness_max(&self) -> Option<Duration> {
        self.metadata
            .get(STALENESS_KEY)?
            .parse()
            .ok()
            .map(Duration::from_millis)
    }
}
