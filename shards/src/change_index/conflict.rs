//! Decides between a value that another region has sent and the one that this region has.
//!
//! The write with the higher [`Version`] wins in every region. Keys do not store versions, however.
//! A key has one only while it has a [`Change`], which lasts until no neighbor can send anything
//! older. A received change therefore wins against a key without a change.
//!
//! # Example
//!
//! Regions A and B have acknowledged each other's changes up to sequence 90.
//!
//! | Step | Region A | Region B |
//! | --- | --- | --- |
//! | 1 | `SET k a` gets version (100, A). | `SET k b` gets version (105, B). |
//! | 2 | Sends `k = a`, and acknowledges 90. | Sends `k = b`, and acknowledges 90. |
//! | 3 | (105, B) is higher: stores `k = b`. | (100, A) is lower: keeps `k = b`. |
//! | 4 | Acknowledges 105, with no more to send. | Its change is stable: removes it. |
//!
//! In step 3, each region has a change of `k` that the page does not acknowledge. The sender wrote
//! without knowing of it, so both count a conflict. A drops its own change, and records (105, B)
//! only if a sink or a third region needs it. Its clock moves to 105, so its next write of `k`
//! wins.
//!
//! B needs its change until step 4, to reject `k = a`. After that, A can only repeat that page,
//! which [`super::receive`] skips by its position.
//!
//! A delete is a change like any other, which serves as its tombstone until it is stable. Had B
//! deleted `k` in step 1, both regions would end without it. Had A, B's write would recreate it.
//!
//! # Other cases
//!
//! - An initial copy has no versions. It loses to any change; see [`Partition::version_of_copy`].
//! - Links may form a cycle, around which a change could travel forever; see
//!   [`Partition::apply`].
//! - Under the strategy [`elements`](super::elements), this applies to the writes of whole keys.
//! - Counters do not conflict, because each region changes its own [share](super::counter).

use super::elements::{Included, ReceivedPart};
use super::page::{Entry, Value};
use super::rows::Change;
use super::version::{Hops, Route, Version};
use super::{Counts, Keys, Partition};
use crate::key::Key;
use crate::storage::record::{Deadline, Record};

/// The region that sent a page.
pub(super) struct Sender {
    pub(super) origin: u64,
    /// The [`Route::source`] of its changes.
    pub(super) source: u64,
    /// It had applied this partition's changes up to this sequence when it read the page.
    pub(super) acknowledged: u64,
    /// Whether the page begins with changes that an earlier one has brought.
    pub(super) is_repeating: bool,
}

/// What to do with a received change of a key that has a change here too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resolution {
    /// The received change replaces this region's.
    Accept,
    /// This region's change stays, and the sender has it or will get it.
    Ignore,
    /// This region's change stays, and must be sent again.
    Resend,
}

impl Sender {
    /// Whether it had sent or applied a change when it read the page.
    pub(super) fn has_seen(&self, change: &Change) -> bool {
        change.route.source == self.source || change.sequence <= self.acknowledged
    }
}

fn resolve(sender: &Sender, received: Version, hops: Hops, known: &Change) -> Resolution {
    // The sender had the newer version and has gone back from it, which happens when it takes a
    // copy from a new link. Nothing else would bring that version to it a second time.
    if received.precedes(known.version) && sender.has_seen(known) {
        return Resolution::Resend;
    }
    // An equal version is the same write, which has come over another link. It goes on only in a
    // later round, which must pass the regions that have the write to reach those that lost it.
    if (received, hops.round()) > (known.version, known.route.hops.round()) {
        Resolution::Accept
    } else {
        Resolution::Ignore
    }
}

impl Partition<'_> {
    /// Merges a validated entry that has not been received before.
    pub(super) fn merge(
        &mut self,
        keys: &mut impl Keys,
        sender: &Sender,
        entry: &Entry<'_>,
        counts: &mut Counts,
    ) {
        let key = self.key(entry.key);
        let earlier_hops = entry.change.map_or(Hops::default(), |change| change.hops);
        let route = Route {
            source: sender.source,
            hops: earlier_hops.next(),
        };
        let included = &entry.included;
        let record = match (&entry.value, entry.change) {
            (Value::Counter(shares), _) => {
                return self.update_counter(keys, &key, Some((shares, route)));
            }
            (Value::Part(part, sender_key), Some(change)) => {
                let received = ReceivedPart {
                    part,
                    version: change.version,
                    route,
                    sender,
                    sender_key: *sender_key,
                };
                return self.merge_part(keys, &key, &received, counts);
            }
            (Value::Snapshot(record), Some(change)) => {
                let arrival = (change.version, route);
                return self.merge_snapshot(keys, &key, (*record, included), sender, arrival);
            }
            (Value::Part(..) | Value::Snapshot(_), None) => unreachable!("a copy has only values"),
            (Value::Record(record), None) if self.definition.merges_elements() => {
                return self.merge_copy(keys, &key, (*record, included), sender);
            }
            (Value::Record(record), _) => Some(*record),
            (Value::Absent, _) => None,
        };
        debug_assert!(
            !self.definition.is_counter(key.bytes),
            "only shares may change a counter"
        );

        let known = self.change_of(&key);
        let version = match (entry.change, known) {
            (Some(received), None) => Some(received.version),
            (Some(received), Some(known)) => {
                if self.is_conflict(sender, received.version, &known) {
                    counts.conflicts += 1;
                }
                match resolve(sender, received.version, route.hops, &known) {
                    Resolution::Accept => Some(received.version),
                    Resolution::Ignore => None,
                    Resolution::Resend => {
                        self.replace_change(&key, Some(known.version), known.route.restarted());
                        None
                    }
                }
            }
            // A copied value predates the link, so any change is newer.
            (None, Some(_)) => None,
            (None, None) => {
                record.and_then(|copied| self.version_of_copy(keys, sender, &key, copied))
            }
        };
        if let Some(version) = version {
            debug_assert!(
                known.is_none_or(|known| known.version <= version),
                "a key with a change never goes back to an older version"
            );
            let value = (record, included, sender);
            self.apply(keys, &key, value, version, route, known.is_some());
        }
    }

    /// Whether this region and the sender each wrote the key without knowing of the other's write.
    /// Writes that either only passes on do not count.
    pub(super) fn is_conflict(&self, sender: &Sender, received: Version, known: &Change) -> bool {
        !sender.has_seen(known)
            && known.version.origin == self.definition.origin
            && received.origin == sender.origin
    }

    /// The version with which a copied value is stored and passed on, or `None` if this region's
    /// value stays. The key has no change.
    pub(super) fn version_of_copy(
        &self,
        keys: &impl Keys,
        sender: &Sender,
        key: &Key<'_>,
        copied: Record<'_>,
    ) -> Option<Version> {
        if let Some(own) = keys.raw_record(key) {
            // Both keys predate the link. Origins rise with time, so the region that first had a
            // link or counter keeps its own.
            let has_priority = self.definition.origin < sender.origin;
            // Storing it again would only cause traffic.
            let is_identical = own.tag() == copied.tag()
                && own.deadline() == copied.deadline()
                && own.value() == copied.value();
            if has_priority || is_identical {
                return None;
            }
        }
        // The rule above compares two neighbors. With a third region, the winner travels on as a
        // change, and may meet another copy that does. Time zero loses to every write, and the hash
        // makes all regions choose the same of two such copies.
        Some(Version {
            time: 0,
            origin: seahash::hash(copied.bytes()),
            has_value: true,
        })
    }

    /// Stores a value that has won, or deletes the key, and records that for the other consumers.
    fn apply(
        &mut self,
        keys: &mut impl Keys,
        key: &Key<'_>,
        value: (Option<Record<'_>>, &Included, &Sender),
        version: Version,
        route: Route,
        had_change: bool,
    ) {
        if !route.hops.may_be_circular() {
            self.store(keys, key, value, version);
            return self.replace_change(key, Some(version), route);
        }

        // A change that is under way when a new link closes a cycle can find its earlier rows
        // removed, and be accepted again in every region. It stops where it has no effect.
        let before = fingerprint(keys, key);
        self.store(keys, key, value, version);
        if had_change || fingerprint(keys, key) != before {
            // Two versions may be following each other around the cycle. Sending this one in all
            // directions makes them meet.
            self.replace_change(key, Some(version), route.restarted());
        }
    }

    fn store(
        &mut self,
        keys: &mut impl Keys,
        key: &Key<'_>,
        (record, included, sender): (Option<Record<'_>>, &Included, &Sender),
        version: Version,
    ) {
        if self.definition.merges_elements() {
            return self.store_whole(keys, key, (record, included), sender, version);
        }
        // The namespace may have had the other strategy until its last link was removed.
        self.remove_parts_before(key, None);
        let has_changed = match record {
            Some(record) if !record.is_over(self.now) => {
                keys.put_record(key, record, record.deadline());
                true
            }
            // A value that has expired on its way still replaces the older one.
            _ => keys.delete(key),
        };
        if has_changed {
            self.log_key(key);
        }
    }
}

/// Differs if a key's existence, its value or the time at which it disappears differs.
fn fingerprint(keys: &impl Keys, key: &Key<'_>) -> (u64, Option<Option<Deadline>>) {
    (
        keys.value_digest(key),
        keys.raw_record(key).map(Record::ends_at),
    )
}

#[cfg(test)]
mod tests {
    use super::super::rows::Reach;
    use super::*;

    const A: u64 = 1;
    const B: u64 = 2;
    const ONE_HOP: Hops = Hops(1);

    fn version(time: u64, origin: u64) -> Version {
        Version {
            time,
            origin,
            has_value: true,
        }
    }

    fn own_write(version: Version) -> Change {
        Change {
            sequence: version.time,
            version,
            route: Route::default(),
            reach: Reach::Whole,
        }
    }

    fn sender(origin: u64, acknowledged: u64) -> Sender {
        Sender {
            origin,
            source: 7,
            acknowledged,
            is_repeating: false,
        }
    }

    #[test]
    fn both_regions_choose_the_same_of_two_concurrent_writes() {
        for (lower, higher) in [
            (version(100, A), version(105, B)),
            (version(100, A), version(100, B)),
        ] {
            let in_a = resolve(&sender(B, 90), higher, ONE_HOP, &own_write(lower));
            let in_b = resolve(&sender(A, 90), lower, ONE_HOP, &own_write(higher));
            assert_eq!((in_a, in_b), (Resolution::Accept, Resolution::Ignore));
        }
    }

    #[test]
    fn a_sender_that_went_back_gets_the_newer_version_again() {
        let known = own_write(version(105, B));
        let copy = version(0, 12345);
        assert_eq!(
            resolve(&sender(A, 105), copy, ONE_HOP, &known),
            Resolution::Resend
        );
        assert_eq!(
            resolve(&sender(A, 104), copy, ONE_HOP, &known),
            Resolution::Ignore
        );
    }

    #[test]
    fn a_value_supersedes_its_version_without_a_value() {
        let whole = version(105, B);
        let evicted = Version {
            has_value: false,
            ..whole
        };
        let sender = sender(A, 200);
        assert_eq!(
            resolve(&sender, whole, ONE_HOP, &own_write(evicted)),
            Resolution::Accept
        );
        assert_eq!(
            resolve(&sender, evicted, ONE_HOP, &own_write(whole)),
            Resolution::Ignore
        );
    }

    #[test]
    fn an_equal_version_passes_only_in_a_later_round() {
        let known = own_write(version(105, B));
        let restarted = known.route.restarted().hops.next();
        let sender = sender(A, 200);
        assert_eq!(
            resolve(&sender, known.version, ONE_HOP, &known),
            Resolution::Ignore
        );
        assert_eq!(
            resolve(&sender, known.version, restarted, &known),
            Resolution::Accept
        );
    }
}
