//! The feature levels that a node advertises in the handshake.
//!
//! They precede the [`Hello`](super::message::Hello) and its answer in the same frame. rkyv finds a
//! message from the end of its buffer, so a level 3 node ignores them.

use shards::wal::FeatureLevel;

/// No rkyv message starts with this byte, which is neither valid UTF-8 nor an enum tag.
const MAGIC: &[u8; 8] = b"\xfeCWLEVEL";

/// The levels at which a node can run. The lowest is the one in use, since a level is never
/// lowered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Levels {
    pub(crate) lowest: FeatureLevel,
    pub(crate) highest: FeatureLevel,
}

impl Levels {
    /// What a node that advertises nothing supports.
    pub(crate) const UNSTATED: Levels = Levels {
        lowest: FeatureLevel::V3,
        highest: FeatureLevel::V3,
    };

    pub(super) fn starting_at(lowest: FeatureLevel) -> Levels {
        Levels {
            lowest,
            highest: FeatureLevel::LATEST,
        }
    }

    pub(super) fn prefix(self) -> Vec<u8> {
        [&MAGIC[..], &[self.lowest.0, self.highest.0]].concat()
    }

    pub(super) fn of_frame(frame: &[u8]) -> Levels {
        match frame.strip_prefix(MAGIC) {
            Some(&[lowest, highest, ..]) => Levels {
                lowest: FeatureLevel(lowest),
                highest: FeatureLevel(highest),
            },
            _ => Levels::UNSTATED,
        }
    }

    /// What follows the levels in a frame. Empty if it has none.
    pub(super) fn rest(frame: &[u8]) -> &[u8] {
        frame
            .strip_prefix(MAGIC)
            .and_then(|levels| levels.get(2..))
            .unwrap_or_default()
    }

    /// Fails unless both nodes can run at one level. The message suits the logs of both.
    pub(super) fn check(
        self,
        address: &str,
        other: Levels,
        other_address: &str,
    ) -> Result<(), String> {
        let needed = self.lowest.max(other.lowest);
        let (highest, outdated) = (self.highest, address).min((other.highest, other_address));
        if highest >= needed {
            return Ok(());
        }
        Err(format!(
            "{outdated} supports feature levels up to {highest}, but the cluster is at level \
             {needed}; upgrade that node"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::Encoding;

    #[test]
    fn a_decoder_without_levels_skips_the_prefix() {
        let levels = Levels::starting_at(FeatureLevel::V4);
        let answer = Err::<u64, _>("a string that is stored out of line".to_owned());
        let frame = answer.encode(levels.prefix());
        assert_eq!(
            (Encoding::decode(&frame), Levels::of_frame(&frame)),
            (Some(answer.clone()), levels)
        );
        assert_eq!(
            Levels::of_frame(&answer.encode(Vec::new())),
            Levels::UNSTATED
        );
        assert!(
            (0..levels.prefix().len())
                .all(|length| Levels::of_frame(&frame[..length]) == Levels::UNSTATED)
        );
    }

    #[test]
    fn ranges_must_overlap() {
        let upgraded = Levels::starting_at(FeatureLevel::V3);
        let finalized = Levels::starting_at(FeatureLevel::V4);
        assert_eq!(upgraded.check("a", Levels::UNSTATED, "b"), Ok(()));
        assert_eq!(upgraded.check("a", finalized, "b"), Ok(()));
        let rejection = Err(
            "b supports feature levels up to 3, but the cluster is at level 4; upgrade that node"
                .to_owned(),
        );
        assert_eq!(finalized.check("a", Levels::UNSTATED, "b"), rejection);
        assert_eq!(Levels::UNSTATED.check("b", finalized, "a"), rejection);
    }
}
