//! Trains a dictionary on a sample of one database's values. That takes a fraction of a second, so
//! the caller does it on another thread.

use super::codec::{Dictionary, Encoder, LEVEL};
use crate::key::Db;
use std::sync::Arc;

/// A longer value is cut, so that a sample has many values.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// One value in this many is kept out of the training, to measure the result.
const HELD_OUT_ONE_IN: usize = 8;
/// A dictionary has this fraction of its sample's size, within these bounds.
const DICTIONARY_DIVISOR: usize = 32;
const DICTIONARY_BYTES_MIN: usize = 1 << 10;
const DICTIONARY_BYTES_MAX: usize = 32 << 10;
/// Long values, such as pages, shrink by another eighth with a larger dictionary and a level that
/// can index all of it. Those take about 1 MiB, so the sample, and thus the shard, must be large.
const LONG_MEAN_BYTES_MIN: usize = 2 << 10;
const LONG_SAMPLE_BYTES_MIN: usize = 512 << 10;
const LONG_DICTIONARY_DIVISOR: usize = 8;
const LONG_LEVEL: i32 = 3;
/// A new dictionary must save this fraction of what the current one produces.
const GAIN_DIVISOR: usize = 10;

#[derive(Default)]
pub(super) struct Sample {
    /// The values to train on, one after the other.
    bytes: Vec<u8>,
    lengths: Vec<usize>,
    held_out: Vec<Vec<u8>>,
    held_out_bytes: usize,
}

impl Sample {
    pub(super) fn add(&mut self, value: &[u8]) {
        let value = &value[..value.len().min(VALUE_BYTES_MAX)];
        if (self.lengths.len() + self.held_out.len()).is_multiple_of(HELD_OUT_ONE_IN) {
            self.held_out.push(value.to_vec());
            self.held_out_bytes += value.len();
        } else {
            self.bytes.extend_from_slice(value);
            self.lengths.push(value.len());
        }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len() + self.held_out_bytes
    }

    pub(super) fn train(&self) -> Option<Dictionary> {
        let has_long_values = self.bytes.len() >= self.lengths.len() * LONG_MEAN_BYTES_MIN;
        let (bytes_max, level) = if has_long_values && self.len() >= LONG_SAMPLE_BYTES_MIN {
            (self.len() / LONG_DICTIONARY_DIVISOR, LONG_LEVEL)
        } else {
            let bytes = self.len() / DICTIONARY_DIVISOR;
            let bytes = bytes.clamp(DICTIONARY_BYTES_MIN, DICTIONARY_BYTES_MAX);
            (bytes, LEVEL)
        };
        Dictionary::train(&self.bytes, &self.lengths, bytes_max, level)
    }

    /// The length of the held-out values, and that of their frames.
    pub(super) fn measure(&self, dictionary: Option<&Dictionary>) -> (usize, usize) {
        let mut encoder = Encoder::default();
        let frames = self.held_out.iter();
        let frame_bytes = frames.map(|value| encoder.compress(value, dictionary).len());
        (self.held_out_bytes, frame_bytes.sum())
    }
}

/// The input of a training.
pub struct Training {
    pub(super) db: Db,
    pub(super) epoch: u64,
    pub(super) sample: Sample,
    pub(super) current: Option<Arc<Dictionary>>,
    pub(super) stopwatch_ns: fn() -> u64,
}

/// Its result, for [`crate::Shard::adopt_dictionary`].
pub struct Trained {
    pub(super) db: Db,
    pub(super) epoch: u64,
    /// `None` unless it is clearly better than the current one.
    pub(super) dictionary: Option<Dictionary>,
    pub(super) spent_ns: u64,
}

impl Training {
    pub fn run(self) -> Trained {
        let started_ns = (self.stopwatch_ns)();
        let (_, current_bytes) = self.sample.measure(self.current.as_deref());
        let dictionary = self.sample.train().filter(|dictionary| {
            let (_, new_bytes) = self.sample.measure(Some(dictionary));
            new_bytes <= current_bytes - current_bytes / GAIN_DIVISOR
        });
        Trained {
            db: self.db,
            epoch: self.epoch,
            dictionary,
            spent_ns: (self.stopwatch_ns)().saturating_sub(started_ns),
        }
    }
}
