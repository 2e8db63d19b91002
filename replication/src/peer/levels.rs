//! The feature levels that a node advertises in the handshake.
//!
//! They precede the [`Hello`](super::message::Hello) and its answer in the same frame. rkyv finds a
//! message from the end of its buffer, so it ignores them.

use shards::wal::FeatureLevel;

/// No rkyv message starts with this byte, which is neither valid UTF-8 nor an enum tag.
const MAGIC: &[u8; 8] = b"\xfeCWLEVEL";

/// The levels at which a node can run. The lowest is at least the one in use, since a level is
/// never lowered. A node of 0.3.0 states exactly that one, which is 3 until it has replayed its
/// record. So a low `lowest` is no reason to refuse a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Levels {
    pub(crate) lowest: FeatureLevel,
    pub(crate) highest: FeatureLevel,
}

impl Levels {
    pub(super) fn starting_at(in_use: FeatureLevel) -> Levels {
        Levels {
            lowest: in_use.max(FeatureLevel::OLDEST),
            highest: FeatureLevel::LATEST,
        }
    }

    pub(super) fn prefix(self) -> Vec<u8> {
        [&MAGIC[..], &[self.lowest.0, self.highest.0]].concat()
    }

    /// A frame without levels is from the release of level 3. [`Levels::check`] refuses it.
    pub(super) fn of_frame(frame: &[u8]) -> Levels {
        let (lowest, highest) = match frame.strip_prefix(MAGIC) {
            Some(&[lowest, highest, ..]) => (FeatureLevel(lowest), FeatureLevel(highest)),
            _ => (FeatureLevel::V3, FeatureLevel::V3),
        };
        Levels { lowest, highest }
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
        if highest < FeatureLevel::OLDEST {
            return Err(format!(
                "{outdated} runs a release before 0.3.0, which cannot be upgraded node by node; \
                 stop all such nodes, and start them on this release"
            ));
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

    fn range(lowest: u8, highest: u8) -> Levels {
        Levels {
            lowest: FeatureLevel(lowest),
            highest: FeatureLevel(highest),
        }
    }

    #[test]
    fn the_prefix_precedes_the_message() {
        let levels = range(6, 7);
        let answer = Err::<u64, _>("a string that is stored out of line".to_owned());
        let frame = answer.encode(levels.prefix());
        assert!(frame.starts_with(b"\xfeCWLEVEL\x06\x07"));
        assert_eq!(
            (Encoding::decode(&frame), Levels::of_frame(&frame)),
            (Some(answer), levels)
        );
        for length in 0..levels.prefix().len() {
            assert_eq!(Levels::of_frame(&frame[..length]), range(3, 3));
        }
    }

    #[test]
    fn the_previous_release_is_accepted_at_any_level_in_use() {
        for (own, theirs) in [(3, 3), (3, 6), (6, 3), (6, 4), (6, 6)] {
            let own = Levels::starting_at(FeatureLevel(own));
            assert_eq!(own.check("a", range(theirs, 6), "b"), Ok(()));
        }
    }

    #[test]
    fn earlier_releases_are_refused_even_at_their_own_level() {
        let without_levels = Levels::of_frame(&0_u64.encode(Vec::new()));
        for theirs in [without_levels, range(3, 5), range(4, 5), range(5, 5)] {
            let refusal = Levels::starting_at(theirs.lowest).check("a", theirs, "b");
            assert_eq!(
                refusal.unwrap_err(),
                "b runs a release before 0.3.0, which cannot be upgraded node by node; stop all \
                 such nodes, and start them on this release"
            );
        }
    }

    #[test]
    fn ranges_must_overlap() {
        let (previous, upgraded, finalized) = (range(6, 6), range(6, 7), range(7, 7));
        assert_eq!(upgraded.check("a", previous, "b"), Ok(()));
        assert_eq!(upgraded.check("a", finalized, "b"), Ok(()));
        let rejection = Err(
            "b supports feature levels up to 6, but the cluster is at level 7; upgrade that node"
                .to_owned(),
        );
        assert_eq!(finalized.check("a", previous, "b"), rejection);
        assert_eq!(previous.check("b", finalized, "a"), rejection);
    }
}
