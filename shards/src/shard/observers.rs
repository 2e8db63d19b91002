//! Reports the changes of keys to those who observe them: the engine's buffer of
//! [modified keys](crate::modified_keys), the search indexes, the change index and fill leases.

use super::Shard;
use crate::key::Db;
use crate::modified_keys::{Fate, LookupCounts, ModifiedKeys, Rank, Touch};

impl Shard {
    /// Sets whether key changes are buffered for [`Shard::take_touched`]. If enabled, the caller
    /// must take them after every command and every [`Shard::tick`], because nothing else bounds
    /// the buffer. Disabling discards it.
    pub fn note_touched(&mut self, noted: bool) {
        self.records_key_events = noted;
        self.update_is_observed();
        if !noted {
            self.key_events = ModifiedKeys::default();
        }
    }

    /// Call it while the change index does not capture.
    #[inline]
    pub(super) fn update_is_observed(&mut self) {
        self.is_observed =
            self.records_key_events || self.indexing.is_on() || self.has_fill_leases();
    }

    /// Reuses the buffer from [`Shard::take_touched`].
    pub fn recycle_touched(&mut self, touched: ModifiedKeys) {
        self.key_events.recycle(touched);
    }

    /// The events since the last call. They remain in the buffer.
    pub fn touched_lately(&mut self) -> impl Iterator<Item = Touch<'_>> {
        self.key_events.iter_new()
    }

    /// Ranks the events recorded since the last call.
    pub fn rank_touched(&mut self, rank: impl FnMut(Touch<'_>) -> Rank) {
        self.key_events.rank_new(rank);
    }

    /// Keeps the buffered events through the rollback of a later transaction.
    pub fn keep_touched(&mut self) {
        self.key_events.keep();
    }

    /// Whether key changes are being recorded.
    #[inline]
    pub fn notes_touched(&self) -> bool {
        self.records_key_events
    }

    /// Whether any events are buffered. This is the only check on the fast path.
    #[inline]
    pub fn has_touched(&self) -> bool {
        !self.key_events.is_empty()
    }

    /// Takes the buffered events. Return the buffer afterwards with [`Shard::recycle_touched`].
    pub fn take_touched(&mut self) -> ModifiedKeys {
        std::mem::take(&mut self.key_events)
    }

    /// Sets whether new keys and lookups of missing keys are also recorded while recording is on.
    pub fn note_news(&mut self, made: bool, missed: bool) {
        self.records_new_keys = made;
        self.records_misses = missed;
    }

    /// Sets whether the names of expired hash fields are kept for
    /// [`Shard::take_expired_field_names`].
    pub fn note_expired_field_names(&mut self, on: bool) {
        let names = self.expired_field_names.take();
        self.expired_field_names = on.then(|| names.unwrap_or_default());
    }

    pub fn take_expired_field_names(&mut self) -> Vec<crate::modified_keys::ExpiredField> {
        let names = self.expired_field_names.as_mut();
        names.map(std::mem::take).unwrap_or_default()
    }

    /// Suspends hit and miss counting and key-miss events, for internal lookups that Redis does not
    /// make. Pass the result to [`Shard::resume_lookup_counts`].
    pub fn pause_lookup_counts(&mut self) -> LookupCounts {
        let records_misses = std::mem::take(&mut self.records_misses);
        LookupCounts {
            hits: self.counts.hits,
            misses: self.counts.misses,
            records_misses,
        }
    }

    /// Resumes hit and miss counting.
    pub fn resume_lookup_counts(&mut self, counts: LookupCounts) {
        self.counts.hits = counts.hits;
        self.counts.misses = counts.misses;
        self.records_misses = counts.records_misses;
    }

    #[inline]
    pub(crate) fn touch_key(&mut self, db: Db, key: &[u8], fate: Fate) {
        if self.is_observed {
            self.report_key(db, key, fate);
        }
    }

    #[inline(never)]
    fn report_key(&mut self, db: Db, key: &[u8], fate: Fate) {
        // Indexes learn of a removal when the record is unlinked.
        if !matches!(fate, Fate::Missed | Fate::Made | Fate::Removed) {
            self.indexing.note_key(db, key);
        }
        if self.change_index.is_capturing()
            && matches!(
                fate,
                Fate::Written | Fate::Removed | Fate::Kept | Fate::Joined
            )
        {
            self.change_index.capture(db, key);
        }
        if self.has_fill_leases() && matches!(fate, Fate::Written | Fate::Removed) {
            self.fill_leases.end(db, key);
        }
        if self.records_key_events {
            self.key_events.note(db, key, Some(fate));
        }
    }

    pub(super) fn touch_database(&mut self, db: Db) {
        self.end_fill_leases_under(db, b"");
        if self.records_key_events {
            self.key_events.note(db, b"", None);
        }
    }
}
