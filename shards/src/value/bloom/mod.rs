//! Scalable Bloom filters with the hash function and the dimensions of Redis. A filter cannot be
//! rebuilt from its bits, so only such a one can move between the two.
//!
//! A filter is a series of *layers*. Items go into the last, and a full one is followed by a larger
//! one with half the error rate. Like a bitmap, the filter stays in its record at any size and
//! changes in place.
//!
//! The packed form is the [`Options`], then each [`Layer`] followed by its bits. All numbers have
//! eight bytes, little-endian.

mod foreign;

pub(crate) use foreign::BloomType;
pub use foreign::OwnedFilter;

use crate::hyperloglog::murmur64;
use std::ops::Range;

/// The largest packed filter. Its `DUMP` payload must fit in one argument.
pub(crate) const BYTES_MAX: usize = 500 << 20;

/// The error rate halves with each layer, so about 1,074 of them exhaust a double.
const LAYERS_MAX: usize = 1100;
/// The smallest double as an error rate needs 1,075.
const HASHES_MAX: u64 = 1100;

// Redis rounds both to 15 digits, which decides the size of some filters.
#[allow(clippy::approx_constant, reason = "it must equal that of Redis")]
const LN_2: f64 = 0.693147180559945;
const LN_2_SQUARED: f64 = 0.480453013918201;

/// The numbers at the start of `bytes`.
fn take_numbers<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (numbers, _) = bytes.as_chunks::<8>();
    Some(numbers.first_chunk::<N>()?.map(u64::from_le_bytes))
}

/// What all layers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    /// The option bits of Redis.
    flags: u64,
    /// The ratio of the capacities of consecutive layers.
    pub(crate) expansion: u64,
}

impl Options {
    const BYTES: usize = 16;
    /// Without it, the bits of a layer are a power of two.
    const UNROUNDED: u64 = 1;
    /// Filters from before 2018 lack it, and are not supported.
    const WIDE_HASH: u64 = 4;
    const FIXED: u64 = 8;

    /// `is_fixed` means that the filter never gets a second layer.
    pub(crate) fn new(expansion: u64, is_fixed: bool) -> Options {
        let fixed = if is_fixed { Options::FIXED } else { 0 };
        Options {
            flags: Options::UNROUNDED | Options::WIDE_HASH | fixed,
            expansion,
        }
    }

    pub(crate) fn is_fixed(self) -> bool {
        self.flags & Options::FIXED != 0
    }

    fn is_valid(self) -> bool {
        let optional = Options::UNROUNDED | Options::FIXED;
        self.flags & !optional == Options::WIDE_HASH && u32::try_from(self.expansion).is_ok()
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [self.flags, self.expansion].map(u64::to_le_bytes).concat()
    }

    /// The first layer of a filter whose total error rate is `error`. `None` if it is too large.
    pub(crate) fn first_layer(self, capacity: u64, error: f64) -> Option<Layer> {
        // The rates of all layers of a scalable filter add up to twice that of the first.
        let share = if self.is_fixed() { 1.0 } else { 0.5 };
        let layer = Layer::new(capacity, error * share)?;
        (Options::BYTES + layer.packed_bytes() <= BYTES_MAX).then_some(layer)
    }
}

/// The dimensions of one plain Bloom filter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Layer {
    /// The number of its items.
    pub(crate) len: u64,
    pub(crate) capacity: u64,
    pub(crate) error: f64,
    bits_per_item: f64,
    pub(crate) hashes: u64,
    /// If it is not zero, only two to this power of the bits are used.
    log2_bits: u64,
    /// The size of its bits.
    pub(crate) bytes: usize,
}

impl Layer {
    pub(crate) const HEAD_BYTES: usize = 7 * 8;

    /// An empty layer. `None` if it would be too large, or could hold nothing.
    fn new(capacity: u64, error: f64) -> Option<Layer> {
        let bits_per_item = -error.ln() / LN_2_SQUARED;
        let bits = ((capacity as f64 * bits_per_item) as u64).max(1);
        let layer = Layer {
            len: 0,
            capacity,
            error,
            bits_per_item,
            hashes: (LN_2 * bits_per_item).ceil() as u64,
            log2_bits: 0,
            bytes: usize::try_from(bits.div_ceil(64) * 8).ok()?,
        };
        (capacity > 0 && layer.is_valid()).then_some(layer)
    }

    fn is_valid(&self) -> bool {
        self.error > 0.0
            && self.error < 1.0
            && (1..=HASHES_MAX).contains(&self.hashes)
            && self.hashes as f64 == (LN_2 * self.bits_per_item).ceil()
            && (1..=BYTES_MAX).contains(&self.bytes)
            && self.log2_bits <= u64::from((self.bytes * 8).ilog2())
            && self.len.max(self.capacity) <= i64::MAX as u64 / LAYERS_MAX as u64
    }

    fn decode(bytes: &[u8]) -> Option<Layer> {
        let [
            len,
            capacity,
            error,
            bits_per_item,
            hashes,
            log2_bits,
            bytes,
        ] = take_numbers(bytes)?;
        Some(Layer {
            len,
            capacity,
            error: f64::from_bits(error),
            bits_per_item: f64::from_bits(bits_per_item),
            hashes,
            log2_bits,
            bytes: usize::try_from(bytes).ok()?,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = [
            self.len,
            self.capacity,
            self.error.to_bits(),
            self.bits_per_item.to_bits(),
            self.hashes,
            self.log2_bits,
            self.bytes as u64,
        ];
        numbers.map(u64::to_le_bytes).concat()
    }

    /// Its size in the packed form.
    pub(crate) fn packed_bytes(&self) -> usize {
        Layer::HEAD_BYTES + self.bytes
    }
}

/// The two hashes from which an item's bits are derived.
#[derive(Clone, Copy)]
pub(crate) struct ItemHash(u64, u64);

impl ItemHash {
    pub(crate) fn of(item: &[u8]) -> ItemHash {
        const SEED: u64 = 0xc6a4_a793_5bd1_e995;
        let first = murmur64(item, SEED);
        ItemHash(first, murmur64(item, first))
    }
}

/// A layer and its offset in a packed filter.
#[derive(Clone, Copy)]
pub(crate) struct PlacedLayer {
    pub(crate) layer: Layer,
    at: usize,
}

impl PlacedLayer {
    pub(crate) fn head(&self) -> Range<usize> {
        self.at..self.at + Layer::HEAD_BYTES
    }

    pub(crate) fn bits(&self) -> Range<usize> {
        self.head().end..self.head().end + self.layer.bytes
    }

    /// The offset and the mask of each of an item's bits.
    pub(crate) fn positions(&self, item: ItemHash) -> impl Iterator<Item = (usize, u8)> + use<> {
        let ItemHash(first, step) = item;
        let start = self.bits().start;
        let bit_count = match self.layer.log2_bits {
            0 => self.layer.bytes as u64 * 8,
            log2 => 1 << log2,
        };
        (0..self.layer.hashes).map(move |index| {
            let bit = first.wrapping_add(index.wrapping_mul(step)) % bit_count;
            (start + (bit / 8) as usize, 1 << (bit % 8))
        })
    }

    /// Adds an item that the filter does not contain.
    pub(crate) fn insert(mut self, packed: &mut [u8], item: ItemHash) {
        for (offset, mask) in self.positions(item) {
            packed[offset] |= mask;
        }
        self.layer.len += 1;
        packed[self.head()].copy_from_slice(&self.layer.encode());
    }
}

/// A valid packed filter.
#[derive(Clone, Copy)]
pub(crate) struct Filter<'a>(&'a [u8]);

impl<'a> Filter<'a> {
    pub(crate) fn trusted(packed: &'a [u8]) -> Filter<'a> {
        Filter(packed)
    }

    /// O(n) in the layers.
    fn is_valid(packed: &[u8]) -> bool {
        let mut rest = packed.get(Options::BYTES..).unwrap_or_default();
        for _ in 0..LAYERS_MAX {
            let layer = Layer::decode(rest).filter(Layer::is_valid);
            let Some(after) = layer.and_then(|layer| rest.get(layer.packed_bytes()..)) else {
                return false;
            };
            if after.is_empty() {
                return packed.len() <= BYTES_MAX && Filter(packed).options().is_valid();
            }
            rest = after;
        }
        false
    }

    pub(crate) fn packed(self) -> &'a [u8] {
        self.0
    }

    pub(crate) fn options(self) -> Options {
        let [flags, expansion] = take_numbers(self.0).expect("a filter starts with its options");
        Options { flags, expansion }
    }

    /// Oldest first.
    pub(crate) fn layers(self) -> impl Iterator<Item = PlacedLayer> + use<'a> {
        let layer_at = move |at: usize| {
            let layer = Layer::decode(&self.0[at..])?;
            Some(PlacedLayer { layer, at })
        };
        std::iter::successors(layer_at(Options::BYTES), move |last| {
            layer_at(last.bits().end)
        })
    }

    pub(crate) fn last_layer(self) -> PlacedLayer {
        self.layers().last().expect("a filter has a layer")
    }

    /// The number of items that were added.
    pub(crate) fn len(self) -> u64 {
        self.layers().map(|placed| placed.layer.len).sum()
    }

    /// Whether the item may have been added.
    pub(crate) fn contains(self, item: ItemHash) -> bool {
        let is_set = |(offset, mask): (usize, u8)| self.0[offset] & mask != 0;
        self.layers()
            .any(|placed| placed.positions(item).all(is_set))
    }

    /// The layer that follows the last. `None` if the filter would become too large.
    pub(crate) fn next_layer(self) -> Option<Layer> {
        let last = self.last_layer().layer;
        let capacity = last.capacity.checked_mul(self.options().expansion)?;
        let next = Layer::new(capacity, last.error / 2.0)?;
        let fits = self.0.len() + next.packed_bytes() <= BYTES_MAX;
        (fits && self.layers().count() < LAYERS_MAX).then_some(next)
    }
}
