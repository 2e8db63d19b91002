//! Partitions: the ranges of hash slots that move between groups as a unit.

use crc::{CRC_16_XMODEM, Crc};

pub(crate) const COUNT: usize = 256;
const SLOTS: usize = 16384;
static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

pub(crate) fn of_slot(slot: usize) -> usize {
    slot % SLOTS / (SLOTS / COUNT)
}

pub(crate) fn of_key(key: &[u8]) -> usize {
    let after_brace = key.splitn(2, |byte| *byte == b'{').nth(1);
    let tag =
        after_brace.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));
    of_slot(
        CRC.checksum(tag.filter(|tag| !tag.is_empty()).unwrap_or(key))
            .into(),
    )
}

/// One key in each partition, in order. `prefix` must not contain a brace.
pub(crate) fn keys(prefix: &str) -> Vec<String> {
    let mut keys = std::collections::BTreeMap::new();
    for key in (0..).map(|tag| format!("{prefix}{{{tag}}}")) {
        keys.entry(of_key(key.as_bytes())).or_insert(key);
        if keys.len() == COUNT {
            break;
        }
    }
    keys.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_tags_follow_the_redis_cluster_rule() {
        for (key, slot) in [
            ("foo", 12182),
            ("a{foo}{b}", 12182),
            ("}{foo}", 12182),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
        ] {
            assert_eq!(of_key(key.as_bytes()), slot / 64, "{key}");
        }
        assert!(
            keys("p")
                .iter()
                .map(|key| of_key(key.as_bytes()))
                .eq(0..COUNT)
        );
    }
}
