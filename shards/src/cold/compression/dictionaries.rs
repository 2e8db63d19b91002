//! A shard's dictionaries, and when each database trains a new one.
//!
//! A dictionary contains parts of its database's values. So it serves no other database, and an
//! erasure *retires* it: its values are compressed anew, and it is freed with the last of them.

use super::codec::Dictionary;
use super::training::{Sample, Trained, Training};
use crate::key::Db;
use crate::storage::stub::DictionaryId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The dictionaries that one database may use. A further one retires the oldest.
const PER_DATABASE_MAX: usize = 4;
/// A database trains again after it has produced frames of this many times the size of a sample.
/// The interval doubles while that gains nothing.
const INTERVAL_SAMPLES_MIN: usize = 32;
const INTERVAL_SAMPLES_MAX: usize = 1024;

struct Slot {
    dictionary: Arc<Dictionary>,
    /// The number of values that need it.
    users: usize,
    is_retired: bool,
}

#[derive(Default)]
struct Database {
    /// Oldest first. The last one compresses new values.
    dictionaries: Vec<DictionaryId>,
    /// Frames produced since the last training, and how many samples' worth start the next.
    frame_bytes: usize,
    interval_samples: usize,
}

#[derive(Default)]
pub(super) struct Dictionaries {
    /// The index is the ID minus one.
    slots: Vec<Option<Slot>>,
    databases: BTreeMap<Db, Database>,
    /// One database at a time collects a sample, which bounds its memory.
    sampling: Option<(Db, Sample)>,
    /// The sample is complete, and no further one starts until it has been trained on.
    is_training: bool,
    /// Changes when data may have been erased or moved, which voids a training in progress.
    epoch: u64,
}

impl Dictionaries {
    fn slot(&self, id: DictionaryId) -> Option<&Slot> {
        let slot = &self.slots[usize::from(id.0).checked_sub(1)?];
        Some(slot.as_ref().expect("a dictionary outlives its values"))
    }

    fn slot_mut(&mut self, id: DictionaryId) -> Option<&mut Slot> {
        let slot = &mut self.slots[usize::from(id.0).checked_sub(1)?];
        Some(slot.as_mut().expect("a dictionary outlives its values"))
    }

    pub(super) fn get(&self, id: DictionaryId) -> Option<&Dictionary> {
        self.slot(id).map(|slot| &*slot.dictionary)
    }

    /// The dictionary for a database's new frames.
    pub(super) fn current(&self, db: Db) -> DictionaryId {
        let database = self.databases.get(&db);
        let newest = database.and_then(|database| database.dictionaries.last());
        newest.copied().unwrap_or_default()
    }

    /// Whether a value with the dictionary `id` should be compressed anew with `current`.
    pub(super) fn is_outdated(&self, id: DictionaryId, current: DictionaryId) -> bool {
        self.slot(id).map_or(id != current, |slot| slot.is_retired)
    }

    pub(super) fn add_user(&mut self, id: DictionaryId) {
        if let Some(slot) = self.slot_mut(id) {
            slot.users += 1;
        }
    }

    pub(super) fn remove_user(&mut self, id: DictionaryId) {
        if let Some(slot) = self.slot_mut(id) {
            slot.users -= 1;
        }
    }

    /// The number of dictionaries, and how many of them are retired.
    pub(super) fn counts(&self) -> (usize, usize) {
        let slots = self.slots.iter().flatten();
        (
            slots.clone().count(),
            slots.filter(|slot| slot.is_retired).count(),
        )
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let slots = self.slots.iter().flatten();
        slots.map(|slot| slot.dictionary.memory_bytes()).sum()
    }

    /// Frees the dictionaries that no value needs or will need.
    pub(super) fn free_unused(&mut self) {
        for database in self.databases.values_mut() {
            let current = database.dictionaries.last().copied();
            database.dictionaries.retain(|id| {
                let slot = &mut self.slots[usize::from(id.0) - 1];
                let is_unused = |slot: &mut Slot| slot.users == 0 && Some(*id) != current;
                slot.take_if(is_unused).is_none()
            });
        }
        for slot in &mut self.slots {
            slot.take_if(|slot| slot.is_retired && slot.users == 0);
        }
    }

    /// Retires the dictionaries and samples of one database, or of all.
    pub(super) fn retire(&mut self, only: Option<Db>) {
        let is_selected = |db: Db| only.is_none_or(|only| only == db);
        let retired = self.databases.extract_if(.., |db, _| is_selected(*db));
        for id in Vec::from_iter(retired.flat_map(|(_, database)| database.dictionaries)) {
            self.slot_mut(id).expect("it is not zero").is_retired = true;
        }
        self.sampling.take_if(|(db, _)| is_selected(*db));
        self.epoch += 1;
    }

    /// Call when two databases exchange their keys.
    pub(super) fn swap(&mut self, a: Db, b: Db) {
        let of_a = self.databases.remove(&a);
        let of_b = self.databases.remove(&b);
        self.databases.extend(of_a.map(|database| (b, database)));
        self.databases.extend(of_b.map(|database| (a, database)));
        self.sampling.take_if(|(db, _)| [a, b].contains(db));
        self.epoch += 1;
    }

    /// Counts a compressed value, and samples it if its database is due for a training.
    pub(super) fn observe(
        &mut self,
        db: Db,
        value: &[u8],
        frame_bytes: usize,
        sample_bytes: usize,
    ) {
        let database = self.databases.entry(db).or_default();
        database.frame_bytes += frame_bytes;
        let due_bytes = database.interval_samples * sample_bytes;
        let Some(overdue_bytes) = database.frame_bytes.checked_sub(due_bytes) else {
            return;
        };
        if self.is_training {
            return;
        }
        // A database with little data would otherwise keep the others from their turn.
        let has_waited = overdue_bytes > sample_bytes;
        if has_waited && self.sampling.take_if(|(of, _)| *of != db).is_some() {
            database.frame_bytes = due_bytes;
        }
        let (of, sample) = self.sampling.get_or_insert_with(|| (db, Sample::default()));
        if *of == db && sample.len() < sample_bytes {
            sample.add(value);
        }
    }

    /// The next training, if its sample is complete.
    pub(super) fn take_training(
        &mut self,
        sample_bytes: usize,
        stopwatch_ns: fn() -> u64,
    ) -> Option<Training> {
        let (db, sample) = self
            .sampling
            .take_if(|(_, sample)| sample.len() >= sample_bytes)?;
        self.is_training = true;
        Some(Training {
            db,
            epoch: self.epoch,
            sample,
            current: self
                .slot(self.current(db))
                .map(|slot| slot.dictionary.clone()),
            stopwatch_ns,
        })
    }

    /// Ends a training. Returns whether its database has a new dictionary.
    pub(super) fn adopt(&mut self, trained: Option<Trained>) -> bool {
        self.is_training = false;
        let Some(trained) = trained.filter(|trained| trained.epoch == self.epoch) else {
            return false;
        };
        let free_index = self.slots.iter().position(Option::is_none);
        let index = free_index.unwrap_or(self.slots.len());
        let database = self.databases.entry(trained.db).or_default();
        database.frame_bytes = 0;
        let (Some(dictionary), Ok(number)) = (trained.dictionary, u16::try_from(index + 1)) else {
            let doubled = 2 * database.interval_samples;
            database.interval_samples = doubled.clamp(INTERVAL_SAMPLES_MIN, INTERVAL_SAMPLES_MAX);
            return false;
        };
        database.interval_samples = INTERVAL_SAMPLES_MIN;
        database.dictionaries.push(DictionaryId(number));
        if database.dictionaries.len() > PER_DATABASE_MAX {
            let oldest = database.dictionaries.remove(0);
            self.slot_mut(oldest).expect("it is not zero").is_retired = true;
        }
        self.slots
            .resize_with(self.slots.len().max(index + 1), || None);
        self.slots[index] = Some(Slot {
            dictionary: Arc::new(dictionary),
            users: 0,
            is_retired: false,
        });
        true
    }
}
