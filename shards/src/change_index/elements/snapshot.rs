//! Stores a whole value that another region has sent, and applies this region's parts to it.
//!
//! The value is the sender's when it read the page. It includes every write for which this region
//! has no row, because a row stays until each neighbor has acknowledged it.

use super::index::{ALL, CREATION, ELEMENTS, EXPIRY, REQUEST, Row, SNAPSHOT};
use super::part::{Assigned, Content, Element, Included, Part};
use crate::change_index::conflict::Sender;
use crate::change_index::rows::Reach;
use crate::change_index::version::{Route, Version};
use crate::change_index::{Keys, Partition};
use crate::key::Key;
use crate::storage::record::Record;
use std::collections::BTreeMap;

/// What this region's parts do to one element of a received value.
enum Overlay {
    Set(Option<Content>),
    Add(i64),
}

impl Partition<'_> {
    /// Stores a write of a whole key that has won, or a delete.
    pub(in crate::change_index) fn store_whole(
        &mut self,
        keys: &mut impl Keys,
        key: &Key<'_>,
        (record, included): (Option<Record<'_>>, &Included),
        sender: &Sender,
        version: Version,
    ) {
        self.remove_parts_before(key, Some(version));
        if record.is_none() && keys.raw_record(key).is_none() {
            // The newer parts are of a value that has expired or was evicted here. They would bring
            // it back without its expiry time. A region that still has it sends a snapshot.
            return self.end_request(key);
        }
        if record.is_some()
            && let Some(creation) = self.key_part(key, CREATION)
        {
            // The key no longer consists of its parts, so they cannot replace an evicted copy.
            self.remove_part(key, &creation);
        }
        let has_own_parts = self.parts_in(key, ALL).next().is_some();
        let fits = self.restore(keys, key, record, included, record.and(Some(sender)));
        let has_survived = record.is_none() && keys.raw_record(key).is_some();
        // The regions that have taken that snapshot may now have another value than this one.
        let replaces_snapshot = self.key_part(key, SNAPSHOT).is_some();
        if !fits || has_survived || replaces_snapshot {
            // With these changes in another order, a region may get another type or expiry time.
            self.push_message(key, &Part::Snapshot);
        } else if has_own_parts {
            self.start_check(key);
        }
    }

    /// Merges a snapshot. The newest one wins, so that crossing ones do not swap two values.
    pub(in crate::change_index) fn merge_snapshot(
        &mut self,
        keys: &mut impl Keys,
        key: &Key<'_>,
        (record, included): (Record<'_>, &Included),
        sender: &Sender,
        (version, route): (Version, Route),
    ) {
        self.start_check(key);
        let known = self.key_part(key, SNAPSHOT);
        if known.is_some_and(|known| known.change.version >= version) {
            return;
        }
        if self.has_unseen_whole_write(key, sender) {
            // The sender may have got that write over another link, and would not send this again.
            if keys.raw_record(key).is_some() {
                self.push_message(key, &Part::Snapshot);
            }
            return;
        }
        self.restore(keys, key, Some(record), included, Some(sender));
        // The sender has lost an expiry time that it once had, and nothing else would repeat that.
        let lacks_expiry = self.key_part(key, EXPIRY).is_some_and(|row| {
            sender.has_seen(&row.change) && row.part.deadline() != record.deadline()
        });
        if lacks_expiry && keys.raw_record(key).is_some() {
            self.push_part(key, &Part::Snapshot, None, Route::default(), Reach::Part);
        } else if !route.hops.may_be_circular() {
            self.push_part(key, &Part::Snapshot, Some(version), route, Reach::Part);
        }
    }

    /// Merges a key of an initial copy.
    pub(in crate::change_index) fn merge_copy(
        &mut self,
        keys: &mut impl Keys,
        key: &Key<'_>,
        (record, included): (Record<'_>, &Included),
        sender: &Sender,
    ) {
        let snapshot = self.key_part(key, SNAPSHOT);
        let sends_own = snapshot.is_some_and(|row| !sender.has_seen(&row.change));
        if self.has_unseen_whole_write(key, sender)
            || (sends_own && keys.raw_record(key).is_some())
            || self.version_of_copy(keys, sender, key, record).is_none()
        {
            return;
        }
        self.restore(keys, key, Some(record), included, None);
        // With further links, this snapshot may supersede one that is on its way from the sender's
        // side, so the sender needs it too.
        let mut route = Route::default();
        if self.definition.links.len() == 1 {
            route.source = sender.source;
        }
        self.push_part(key, &Part::Snapshot, None, route, Reach::Part);
    }

    fn has_unseen_whole_write(&self, key: &Key<'_>, sender: &Sender) -> bool {
        self.change_of(key)
            .is_some_and(|change| !sender.has_seen(&change))
    }

    fn end_request(&mut self, key: &Key<'_>) {
        if let Some(request) = self.key_part(key, REQUEST) {
            self.remove_part(key, &request);
        }
    }

    /// Replaces the key, and applies its parts again. Returns whether all had the value's type.
    fn restore(
        &mut self,
        keys: &mut impl Keys,
        key: &Key<'_>,
        record: Option<Record<'_>>,
        included: &Included,
        sender: Option<&Sender>,
    ) -> bool {
        self.end_request(key);
        // The sender knows that an earlier value has expired, so this is a new one.
        if let Some(row) = self.key_part(key, EXPIRY)
            && self.is_past(row.part.deadline())
            && sender.is_some_and(|sender| sender.has_seen(&row.change))
            && record.is_some_and(|record| record.deadline() != row.part.deadline())
        {
            self.remove_part(key, &row);
        }
        let overlays = self.overlays(keys, key, included, sender);
        let deadline = match self.key_part(key, EXPIRY) {
            Some(row) => row.part.deadline(),
            // What survives a delete keeps its expiry time.
            None => record.or(keys.raw_record(key)).and_then(Record::deadline),
        };
        let has_live_fields =
            |record: &Record<'_>| !self.is_past(record.field_ends().and_then(|ends| ends.last));
        match record.filter(has_live_fields) {
            Some(record) if !self.is_past(deadline) => {
                keys.put_record(key, record, deadline);
                self.log_key(key);
            }
            _ if keys.delete(key) => self.log_key(key),
            _ => {}
        }
        if self.is_past(deadline) {
            return true;
        }

        let mut fits = true;
        for (element, overlay) in overlays {
            if keys
                .raw_record(key)
                .is_some_and(|own| !own.is(element.kind))
            {
                fits = false;
                continue;
            }
            let content = match overlay {
                Overlay::Set(content) => content,
                Overlay::Add(delta) => {
                    Some(element.incremented(keys.element(key, &element), delta))
                }
            };
            self.put_element(keys, key, &element, content);
        }
        // The parts may have created the key.
        self.put_deadline(keys, key, deadline);
        fits
    }

    /// Call it while the key still has this region's value. Removals are last, so that none empties
    /// a key that then returns with another type.
    fn overlays(
        &self,
        keys: &impl Keys,
        key: &Key<'_>,
        included: &Included,
        sender: Option<&Sender>,
    ) -> Vec<(Element, Overlay)> {
        let mut overlays = BTreeMap::new();
        // These will be added when they arrive.
        for (version, element, delta) in &included.later {
            if !self.has_applied(*version) {
                add(&mut overlays, element.clone(), delta.wrapping_neg());
            }
        }
        // An assignment includes the increments that precede it in the index.
        let mut rows: Vec<Row> = self.parts_in(key, ELEMENTS).collect();
        rows.sort_unstable_by_key(|row| row.change.sequence);
        for Row { change, part } in rows {
            match part {
                // The sender may have increments on top of it that were evicted here.
                Part::Assignment(..) if sender.is_some_and(|sender| sender.has_seen(&change)) => {}
                Part::Assignment(element, assigned, _) => {
                    let content = match assigned {
                        Assigned::Removed => None,
                        Assigned::Content(content) => Some(content),
                        // The regions that get this row remove the element too.
                        Assigned::Omitted if !change.version.has_value => None,
                        Assigned::Omitted => match keys.element(key, &element) {
                            // It was evicted here.
                            None => continue,
                            content => content,
                        },
                    };
                    overlays.insert(element, Overlay::Set(content));
                }
                Part::Increment(element, delta) => {
                    let is_assigned = matches!(overlays.get(&element), Some(Overlay::Set(_)));
                    if is_assigned || !included.marks.includes(change.version) {
                        add(&mut overlays, element, delta);
                    }
                }
                other => unreachable!("{other:?} is not of an element"),
            }
        }
        let mut overlays = Vec::from_iter(overlays);
        overlays.sort_by_key(|(_, overlay)| matches!(overlay, Overlay::Set(None)));
        overlays
    }
}

fn add(overlays: &mut BTreeMap<Element, Overlay>, element: Element, delta: i64) {
    let overlay = match overlays.remove(&element) {
        None => Overlay::Add(delta),
        Some(Overlay::Add(earlier)) => Overlay::Add(earlier.wrapping_add(delta)),
        Some(Overlay::Set(content)) => Overlay::Set(Some(element.incremented(content, delta))),
    };
    overlays.insert(element, overlay);
}
