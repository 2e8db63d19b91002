//! Partitions: the ranges of hash slots that move between groups as a unit.

use wire::slot::{SLOT_COUNT, Slot};

pub(crate) const COUNT: usize = 256;
const SLOTS_PER_PARTITION: usize = SLOT_COUNT as usize / COUNT;

pub(crate) fn of_slot(slot: Slot) -> usize {
    usize::from(slot.0) / SLOTS_PER_PARTITION
}

pub(crate) fn of_key(key: &[u8]) -> usize {
    of_slot(Slot::of(key))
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
