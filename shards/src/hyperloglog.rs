//! HyperLogLog: estimates the number of distinct elements in at most 12 KiB.
//!
//! The low bits of an element's hash select one of 16,384 registers. A register holds the longest
//! run of trailing zeros seen in the remaining bits, plus one. The cardinality is estimated from
//! the histogram of register values, with a standard error of 0.81%, using Otmar Ertl's estimator
//! ("New cardinality estimation algorithms for HyperLogLog sketches", 2017).
//!
//! The value is a string, byte-identical to what Redis produces for the same additions, so it can
//! be moved between the two. It holds the magic `HYLL`, the encoding, three zero bytes, the cached
//! cardinality in eight bytes (the top bit marks it as stale), and the registers. The dense
//! encoding uses six bits per register, least significant first. The sparse encoding is run-length
//! coded: `00nnnnnn` for n+1 zeros, `01nnnnnn nnnnnnnn` for longer runs of zeros, and `1vvvvvnn`
//! for n+1 registers of value v+1.
//!
//! This module knows nothing about keys. It treats values as untrusted, because a client can write
//! them with `SET`.

mod kernels;

/// The number of hash bits that select a register.
const INDEX_BITS: u32 = 14;
/// The number of registers.
pub(crate) const REGISTERS: usize = 1 << INDEX_BITS;
/// The maximum register value, reached when the remaining hash bits are all zero.
const RANK_MAX: usize = 64 - INDEX_BITS as usize + 1;

const MAGIC: &[u8; 4] = b"HYLL";
const ENCODING_AT: usize = 4;
const COUNT_AT: usize = 8;
const HEADER_BYTES: usize = 16;
const REGISTER_BITS: usize = 6;
const PACKED_BYTES: usize = REGISTERS * REGISTER_BITS / 8;
const DENSE_BYTES: usize = HEADER_BYTES + PACKED_BYTES;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The flag in the last byte of the cached cardinality that marks it as stale.
const STALE: u8 = 0x80;

/// Limits of the sparse encoding: the length of a one-byte zero run, the length of a value run, and
/// the register value.
const ZEROS_SHORT_MAX: usize = 64;
const VALUE_RUN_MAX: usize = 4;
const SPARSE_RANK_MAX: u8 = 32;

/// The maximum size of a sparse value, including the header. Redis's default for
/// `hll-sparse-max-bytes`.
pub(crate) const SPARSE_BYTES_DEFAULT: usize = 3000;

/// The space that a few additions to a sparse value need. Each takes at most three bytes.
pub(crate) const GROWTH_BYTES_TYPICAL: usize = 64;

/// The number of registers with each value.
type Histogram = [u32; 1 << REGISTER_BITS];

/// The effect of adding one element: a register is raised to at least `rank`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Update {
    /// The register's index.
    pub(crate) index: usize,
    /// The register's new minimum value.
    pub(crate) rank: u8,
}

impl Update {
    /// Hashes an element.
    pub(crate) fn of(element: &[u8]) -> Update {
        const SEED: u64 = 0xadc8_3b19;
        let hash = murmur64(element, SEED);
        // A sentinel bit bounds the run of zeros.
        let rest = hash >> INDEX_BITS | 1 << (64 - INDEX_BITS);
        Update {
            index: hash as usize % REGISTERS,
            rank: rest.trailing_zeros() as u8 + 1,
        }
    }
}

/// MurmurHash64A by Austin Appleby (public domain).
pub(crate) fn murmur64(bytes: &[u8], seed: u64) -> u64 {
    const MIX: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(MIX);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let word = u64::from_le_bytes(*word).wrapping_mul(MIX);
        hash = (hash ^ (word ^ word >> SHIFT).wrapping_mul(MIX)).wrapping_mul(MIX);
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(MIX);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(MIX);
    hash ^ hash >> SHIFT
}

/// Why a string is not a valid HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SketchError {
    /// The header or the size is not that of a HyperLogLog.
    WrongFormat,
    /// The header is valid, but the sparse runs do not cover exactly all registers.
    Corrupt,
}

/// A validated, borrowed HyperLogLog value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sketch<'a> {
    Sparse(&'a [u8]),
    Dense(&'a [u8]),
}

/// A run of equal registers in the sparse encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// The run's byte offset in the value.
    at: usize,
    /// Its encoded size.
    pub(crate) bytes: usize,
    /// The index of its first register.
    first: usize,
    /// The number of registers.
    pub(crate) len: usize,
    /// Their value.
    pub(crate) rank: u8,
}

/// The start of a run of a sparse value.
#[derive(Clone, Copy)]
struct Cursor {
    /// The run's byte offset in the value.
    at: usize,
    /// The index of its first register.
    first: usize,
}

impl Cursor {
    const START: Cursor = Cursor {
        at: HEADER_BYTES,
        first: 0,
    };

    /// Skips the runs that end at or before register `index`. Stops early at the end of the value,
    /// and at a truncated run.
    fn seek(self, value: &[u8], index: usize) -> Cursor {
        self.seek_with_previous(value, index).1
    }

    /// Like [`Cursor::seek`], but first returns the last run skipped, or `self` if there is none.
    #[inline]
    fn seek_with_previous(mut self, value: &[u8], index: usize) -> (Cursor, Cursor) {
        let mut previous = self;
        loop {
            self = self.skip_pairs(value, index);
            match run_size(value, self.at) {
                Some((bytes, len)) if self.first + len <= index => {
                    previous = self;
                    self.at += bytes;
                    self.first += len;
                }
                _ => return (previous, self),
            }
        }
    }

    /// Skips [pairs of runs](split_pair) that end at or before register `index`, except for the
    /// very last run.
    #[inline(always)]
    fn skip_pairs(self, value: &[u8], index: usize) -> Cursor {
        let mut rest = &value[self.at..];
        let mut end = self.first;
        while let Some((after, len)) = split_pair(rest)
            && end + len <= index
        {
            rest = after;
            end += len;
        }
        if end == self.first {
            return self;
        }
        // A run of values takes one byte.
        let at = value.len() - rest.len() - 1;
        let first = end - usize::from(value[at] & 3) - 1;
        Cursor { at, first }
    }
}

/// The encoded size and the number of registers of the run at byte `at`, if it is complete.
#[inline]
fn run_size(value: &[u8], at: usize) -> Option<(usize, usize)> {
    /// The length of a one-byte run by its opcode, and zero for the first byte of a two-byte run.
    const LENS: [u8; 256] = {
        let mut lens = [0; 256];
        let mut head = 0;
        while head < lens.len() {
            lens[head] = match head >> 6 {
                0 => head as u8 + 1,
                1 => 0,
                _ => (head as u8 & 0x03) + 1,
            };
            head += 1;
        }
        lens
    };
    let head = usize::from(*value.get(at)?);
    match LENS[head] {
        0 => Some((
            2,
            ((head & 0x3f) << 8 | usize::from(*value.get(at + 1)?)) + 1,
        )),
        len => Some((1, usize::from(len))),
    }
}

/// If `runs` start with a run of zeros and one of values, which is the usual order: the runs after
/// these two, and the registers that they cover.
#[inline(always)]
fn split_pair(runs: &[u8]) -> Option<(&[u8], usize)> {
    match *runs {
        [zeros @ 0..0x40, value @ 0x80..=0xFF, ref rest @ ..] => {
            Some((rest, usize::from(zeros) + usize::from(value & 3) + 2))
        }
        [high @ 0x40..0x80, low, value @ 0x80..=0xFF, ref rest @ ..] => {
            let zeros = usize::from(high & 0x3f) << 8 | usize::from(low);
            Some((rest, zeros + usize::from(value & 3) + 2))
        }
        _ => None,
    }
}

/// The registers that these runs cover. `None` if the last one is truncated.
fn register_count(mut runs: &[u8]) -> Option<usize> {
    let mut count = 0;
    while !runs.is_empty() {
        let (rest, len) = match split_pair(runs) {
            Some(pair) => pair,
            None => run_size(runs, 0).map(|(bytes, len)| (&runs[bytes..], len))?,
        };
        runs = rest;
        count += len;
    }
    Some(count)
}

/// The runs of a sparse value, up to its last byte. Does not check their total length.
fn runs(value: &[u8]) -> impl Iterator<Item = Run> + '_ {
    runs_from(value, Cursor::START)
}

/// Visits the first register, length and rank of each run of a validated sparse value that is not
/// zero.
#[inline(always)]
fn visit_value_runs(value: &[u8], mut visit: impl FnMut(usize, usize, u8)) {
    let mut first = 0;
    let mut bytes = value[HEADER_BYTES..].iter();
    while let Some(&head) = bytes.next() {
        if head >= 0x80 {
            let len = usize::from(head & 3) + 1;
            visit(first, len, (head >> 2 & 0x1f) + 1);
            first += len;
        } else if head < 0x40 {
            first += usize::from(head) + 1;
        } else if let Some(&low) = bytes.next() {
            first += (usize::from(head & 0x3f) << 8 | usize::from(low)) + 1;
        }
    }
}

fn runs_from(value: &[u8], mut cursor: Cursor) -> impl Iterator<Item = Run> + '_ {
    std::iter::from_fn(move || {
        let Cursor { at, first } = cursor;
        let (bytes, len) = run_size(value, at)?;
        let head = value[at];
        let is_zero = head & 0x80 == 0;
        cursor.at += bytes;
        cursor.first += len;
        Some(Run {
            at,
            bytes,
            first,
            len,
            rank: if is_zero { 0 } else { (head >> 2 & 0x1f) + 1 },
        })
    })
}

impl<'a> Sketch<'a> {
    /// Validates a string, including every run of a sparse value.
    ///
    /// # Errors
    /// If the string is not a valid HyperLogLog.
    pub(crate) fn check(value: &'a [u8]) -> Result<Sketch<'a>, SketchError> {
        let sketch = Sketch::check_header(value)?;
        if let Sketch::Sparse(value) = sketch
            && register_count(&value[HEADER_BYTES..]) != Some(REGISTERS)
        {
            return Err(SketchError::Corrupt);
        }
        Ok(sketch)
    }

    /// Validates all but the runs of a sparse value.
    fn check_header(value: &'a [u8]) -> Result<Sketch<'a>, SketchError> {
        if value.len() < HEADER_BYTES || !value.starts_with(MAGIC) {
            return Err(SketchError::WrongFormat);
        }
        match value[ENCODING_AT] {
            DENSE if value.len() == DENSE_BYTES => Ok(Sketch::Dense(value)),
            SPARSE => Ok(Sketch::Sparse(value)),
            _ => Err(SketchError::WrongFormat),
        }
    }

    /// Whether the encoding is dense.
    pub(crate) fn is_dense(&self) -> bool {
        matches!(self, Sketch::Dense(_))
    }

    /// The value of a register.
    pub(crate) fn rank(&self, index: usize) -> u8 {
        match self {
            Sketch::Dense(value) => dense_rank(&value[HEADER_BYTES..], index),
            Sketch::Sparse(value) => {
                runs_from(value, Cursor::START.seek(value, index))
                    .next()
                    .expect("the runs cover every register")
                    .rank
            }
        }
    }

    /// The runs of a sparse value. Empty for a dense one.
    pub(crate) fn runs(&self) -> impl Iterator<Item = Run> + '_ {
        let value: &[u8] = if let Sketch::Sparse(value) = self {
            value
        } else {
            &[]
        };
        runs(value)
    }

    /// The cached cardinality of a string with a valid header, unless it is stale. As in Redis, the
    /// runs are not validated for it.
    pub(crate) fn cached_count(value: &[u8]) -> Option<u64> {
        Sketch::check_header(value).ok()?;
        let count: [u8; 8] = value[COUNT_AT..HEADER_BYTES]
            .try_into()
            .expect("eight bytes");
        (count[7] & STALE == 0).then(|| u64::from_le_bytes(count))
    }
}

/// Unpacked registers, for merging and counting.
pub(crate) struct Registers(Box<[u8; REGISTERS]>);

impl Default for Registers {
    fn default() -> Registers {
        Registers(Box::new([0; REGISTERS]))
    }
}

impl Registers {
    /// Sets each register to the maximum of its own value and that in `sketch`.
    pub(crate) fn merge(&mut self, sketch: &Sketch<'_>) {
        match sketch {
            Sketch::Dense(value) => {
                let packed = value.last_chunk().expect("the size was checked");
                kernels::merge(&mut self.0, packed);
            }
            Sketch::Sparse(value) => {
                visit_value_runs(value, |first, len, rank| {
                    // The remainder changes nothing in a validated value, and saves a bounds check.
                    let mut raise = |offset: usize| {
                        let own = &mut self.0[(first + offset) % REGISTERS];
                        *own = rank.max(*own);
                    };
                    raise(0);
                    // A loop to `len` would get the prologue of a vectorized one.
                    if len > 1 {
                        (1..VALUE_RUN_MAX).filter(|nth| *nth < len).for_each(raise);
                    }
                });
            }
        }
    }

    /// The dense encoding of these registers, with the rest of its header taken from `previous`.
    pub(crate) fn to_dense(&self, previous: &[u8]) -> Vec<u8> {
        let mut dense = vec![0; DENSE_BYTES];
        dense[..HEADER_BYTES].copy_from_slice(&previous[..HEADER_BYTES]);
        dense[ENCODING_AT] = DENSE;
        kernels::pack(&self.0, dense.last_chunk_mut().expect("a dense value"));
        dense
    }

    /// Raises a validated sparse value, which has been merged into these registers, to their
    /// values. The result is that of calling [`raise`] for each register in order.
    pub(crate) fn raise_all(&self, mut sparse: Vec<u8>, sparse_bytes_max: usize) -> Vec<u8> {
        const GROUP: usize = 8;
        let mut cursor = Cursor::START;
        for (number, group) in self.0.as_chunks::<GROUP>().0.iter().enumerate() {
            if *group == [0; GROUP] {
                continue;
            }
            for (offset, &rank) in group.iter().enumerate().filter(|(_, rank)| **rank > 0) {
                let index = number * GROUP + offset;
                let update = Update { index, rank };
                if raise_sparse(&mut sparse, &mut cursor, update, sparse_bytes_max).is_err() {
                    return self.to_dense(&sparse);
                }
            }
        }
        sparse
    }

    /// The register values, in order.
    pub(crate) fn ranks(&self) -> &[u8; REGISTERS] {
        &self.0
    }

    /// The estimated cardinality.
    pub(crate) fn count(&self) -> u64 {
        estimate(&kernels::histogram(&self.0))
    }
}

/// The estimated cardinality of `sketch`. Reads every register.
pub(crate) fn count(sketch: &Sketch<'_>) -> u64 {
    if sketch.is_dense() {
        let mut registers = Registers::default();
        registers.merge(sketch);
        return registers.count();
    }
    let mut histogram = [0; 64];
    let mut zeros = REGISTERS;
    let (Sketch::Sparse(value) | Sketch::Dense(value)) = sketch;
    visit_value_runs(value, |_, len, rank| {
        histogram[usize::from(rank)] += len as u32;
        zeros -= len;
    });
    histogram[0] = zeros as u32;
    estimate(&histogram)
}

/// Algorithm 6 of Ertl's paper, applied to the histogram of register values.
fn estimate(histogram: &Histogram) -> u64 {
    /// 1 / (2 ln 2)
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let registers = REGISTERS as f64;
    let mut sum = registers * tau((registers - f64::from(histogram[RANK_MAX])) / registers);
    for rank in (1..RANK_MAX).rev() {
        sum = (sum + f64::from(histogram[rank])) * 0.5;
    }
    sum += registers * sigma(f64::from(histogram[0]) / registers);
    (ALPHA * registers * registers / sum).round() as u64
}

/// The correction term for registers that are zero.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut sum = x;
    let mut factor = 1.0;
    loop {
        x *= x;
        let before = sum;
        sum += x * factor;
        factor += factor;
        if sum == before {
            return sum;
        }
    }
}

/// The correction term for saturated registers.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut sum = 1.0 - x;
    let mut factor = 1.0;
    loop {
        x = x.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * factor;
        if sum == before {
            return sum / 3.0;
        }
    }
}

/// The registers of a valid HyperLogLog, which do not depend on its encoding.
pub fn registers(value: &[u8]) -> Option<Box<[u8]>> {
    let mut registers = Registers::default();
    registers.merge(&Sketch::check(value).ok()?);
    Some(registers.0)
}

/// An empty sparse value.
pub(crate) fn empty() -> Vec<u8> {
    let mut value = vec![0; HEADER_BYTES];
    value[..ENCODING_AT].copy_from_slice(MAGIC);
    value[ENCODING_AT] = SPARSE;
    push_run(&mut value, REGISTERS, 0);
    value
}

/// Applies an update to a validated value. Converts it to dense if the sparse encoding cannot hold
/// the result in `sparse_bytes_max`. Returns whether the register changed.
pub(crate) fn raise(value: &mut Vec<u8>, update: Update, sparse_bytes_max: usize) -> bool {
    if value[ENCODING_AT] == SPARSE {
        let mut cursor = Cursor::START;
        match raise_sparse(value, &mut cursor, update, sparse_bytes_max) {
            Ok(is_changed) => return is_changed,
            Err(NeedsDense) => make_dense(value),
        }
    }
    raise_dense(value, update)
}

/// Applies an update to a validated dense value, in place. Returns whether the register changed.
pub(crate) fn raise_dense(value: &mut [u8], update: Update) -> bool {
    let registers = &mut value[HEADER_BYTES..];
    let is_higher = dense_rank(registers, update.index) < update.rank;
    if is_higher {
        set_dense(registers, update.index, update.rank);
    }
    is_higher
}

/// Caches a cardinality, or marks the cache as stale for `None`.
pub(crate) fn set_cached_count(value: &mut [u8], count: Option<u64>) {
    match count {
        Some(count) => value[COUNT_AT..HEADER_BYTES].copy_from_slice(&count.to_le_bytes()),
        None => value[HEADER_BYTES - 1] |= STALE,
    }
}

/// Converts a validated value to the dense encoding, if necessary.
pub(crate) fn make_dense(value: &mut Vec<u8>) {
    if value[ENCODING_AT] == DENSE {
        return;
    }
    let mut registers = Registers::default();
    registers.merge(&Sketch::Sparse(value));
    *value = registers.to_dense(value);
}

fn dense_rank(registers: &[u8], index: usize) -> u8 {
    let byte = index * REGISTER_BITS / 8;
    let shift = index * REGISTER_BITS % 8;
    let next = registers.get(byte + 1).copied().unwrap_or(0);
    (u16::from_le_bytes([registers[byte], next]) >> shift & 0x3f) as u8
}

fn set_dense(registers: &mut [u8], index: usize, rank: u8) {
    let byte = index * REGISTER_BITS / 8;
    let shift = index * REGISTER_BITS % 8;
    let mask = (0x3f_u16 << shift).to_le_bytes();
    let bits = (u16::from(rank) << shift).to_le_bytes();
    registers[byte] = registers[byte] & !mask[0] | bits[0];
    if mask[1] != 0 {
        registers[byte + 1] = registers[byte + 1] & !mask[1] | bits[1];
    }
}

/// The sparse encoding cannot hold an update. The value is unchanged.
struct NeedsDense;

/// Raises one register of a sparse value, and returns whether it changed. The search starts at
/// `cursor`, which is left at a valid start for any higher register.
fn raise_sparse(
    value: &mut Vec<u8>,
    cursor: &mut Cursor,
    update: Update,
    bytes_max: usize,
) -> Result<bool, NeedsDense> {
    let (previous, own) = cursor.seek_with_previous(value, update.index);
    let run = runs_from(value, own)
        .next()
        .expect("the runs cover every register");
    // The next search must start before its register's run, to find the previous one. Merging can
    // lengthen `previous`, but to no more than `VALUE_RUN_MAX`.
    if previous.first + VALUE_RUN_MAX <= update.index {
        *cursor = previous;
    }
    if run.rank >= update.rank {
        return Ok(false);
    }
    if update.rank > SPARSE_RANK_MAX {
        return Err(NeedsDense);
    }
    // The run is split into up to three.
    let mut pieces = Vec::with_capacity(5);
    let before = update.index - run.first;
    push_run(&mut pieces, before, run.rank);
    push_run(&mut pieces, 1, update.rank);
    push_run(&mut pieces, run.len - before - 1, run.rank);
    if pieces.len() > run.bytes && value.len() + pieces.len() - run.bytes > bytes_max {
        return Err(NeedsDense);
    }
    value.splice(run.at..run.at + run.bytes, pieces);
    merge_runs(value, previous.at);
    Ok(true)
}

/// Appends a run of equal registers, unless `len` is zero.
fn push_run(out: &mut Vec<u8>, len: usize, rank: u8) {
    match (len, rank) {
        (0, _) => {}
        (1..=ZEROS_SHORT_MAX, 0) => out.push(len as u8 - 1),
        (_, 0) => out.extend_from_slice(&[0x40 | ((len - 1) >> 8) as u8, (len - 1) as u8]),
        _ => out.push(0x80 | (rank - 1) << 2 | (len - 1) as u8),
    }
}

/// Merges adjacent runs of equal value among the few around a change. It must merge no more than
/// Redis does, or the bytes would differ.
fn merge_runs(value: &mut Vec<u8>, mut at: usize) {
    const STEPS: usize = 5;
    for _ in 0..STEPS {
        let Some(head) = value.get(at).copied() else {
            return;
        };
        match (head >> 6, value.get(at + 1)) {
            (1, _) => at += 2,
            (2.., Some(next))
                if head & !3 == next & !3
                    && usize::from((head & 3) + (next & 3)) + 2 <= VALUE_RUN_MAX =>
            {
                value[at] = head + (next & 3) + 1;
                value.remove(at + 1);
            }
            _ => at += 1,
        }
    }
}

/// Cross-checks the estimator and both encodings, for `PFSELFTEST`. Takes on the order of ten
/// milliseconds.
///
/// # Errors
/// A description of the failed check.
pub fn self_test() -> Result<(), String> {
    let mut sparse = empty();
    let mut dense = empty();
    make_dense(&mut dense);
    let mut plain = vec![0; REGISTERS];
    let mut next_check = 1;
    for number in 1..=100_000_u64 {
        let update = Update::of(&number.to_le_bytes());
        plain[update.index] = update.rank.max(plain[update.index]);
        raise(&mut sparse, update, SPARSE_BYTES_DEFAULT);
        raise_dense(&mut dense, update);
        if number != next_check {
            continue;
        }
        next_check *= 10;
        let mut counts = Vec::new();
        for value in [&sparse, &dense] {
            let sketch = Sketch::check(value)
                .map_err(|_| format!("what {number} additions made is none"))?;
            let mut registers = Registers::default();
            registers.merge(&sketch);
            if registers.ranks()[..] != plain[..] {
                return Err(format!("registers are lost after {number} additions"));
            }
            counts.push(count(&sketch));
        }
        // Allow five standard errors, plus one for small cardinalities.
        let error_max = number as f64 * 5.0 * 1.04 / (REGISTERS as f64).sqrt() + 1.0;
        if counts[0] != counts[1] || (counts[0] as f64 - number as f64).abs() > error_max {
            return Err(format!(
                "{number} additions are counted as {} and {}",
                counts[0], counts[1]
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;
    use crate::simd::testing::with_each_instruction_set;
    use proptest::prelude::*;

    /// Updates that are mostly close together and of few ranks, so that runs split and merge.
    fn clustered_updates() -> impl Strategy<Value = Vec<Update>> {
        let index = prop_oneof![8 => 0..60usize, 1 => 0..REGISTERS, 1 => REGISTERS - 9..REGISTERS];
        let update = (index, 1..4u8).prop_map(|(index, rank)| Update { index, rank });
        prop::collection::vec(update, 0..120)
    }

    /// The unpacked registers of a value.
    fn ranks(value: &[u8]) -> Vec<u8> {
        let mut registers = Registers::default();
        registers.merge(&Sketch::check(value).unwrap());
        registers.ranks().to_vec()
    }

    #[test]
    fn murmur64_matches_reference() {
        // Values from the reference implementation.
        assert_eq!(murmur64(b"", 0), 0);
        assert_eq!(murmur64(b"hello", 0), 0x1e68_d17c_457b_f117);
    }

    #[test]
    fn self_test_passes() {
        assert_eq!(self_test(), Ok(()));
    }

    #[test]
    fn invalid_values_are_rejected() {
        let mut dense = empty();
        make_dense(&mut dense);
        let cut = |value: &[u8]| value[..value.len() - 1].to_vec();
        let with = |at: usize, byte: u8| {
            let mut value = empty();
            value[at] = byte;
            value
        };
        for wrong_format in [
            vec![],
            b"HYLL".to_vec(),
            with(0, b'x'),
            with(ENCODING_AT, 2),
            with(ENCODING_AT, DENSE),
            cut(&dense),
        ] {
            assert_eq!(
                Sketch::check(&wrong_format).unwrap_err(),
                SketchError::WrongFormat
            );
        }
        for corrupt in [
            cut(&empty()),
            [empty(), vec![0]].concat(),
            with(HEADER_BYTES, 0x40),
            empty()[..HEADER_BYTES].to_vec(),
        ] {
            assert_eq!(Sketch::check(&corrupt).unwrap_err(), SketchError::Corrupt);
        }
    }

    proptest! {
        #[test]
        fn both_encodings_keep_register_maximums(
            updates in prop::collection::vec((0..REGISTERS, 1..=RANK_MAX as u8), 0..300),
            near in prop::collection::vec((0..40usize, 1..5u8), 0..300),
            bytes_max in 16..400usize,
        ) {
            let mut plain = vec![0; REGISTERS];
            let mut sparse = empty();
            let mut dense = empty();
            make_dense(&mut dense);
            for (index, rank) in near.into_iter().chain(updates) {
                let update = Update { index, rank };
                let is_higher = rank > plain[index];
                plain[index] = rank.max(plain[index]);
                prop_assert_eq!(raise(&mut sparse, update, bytes_max), is_higher);
                prop_assert_eq!(raise_dense(&mut dense, update), is_higher);
                let sketch = Sketch::check(&sparse).unwrap();
                prop_assert_eq!(sketch.rank(index), plain[index]);
                prop_assert!(sketch.is_dense() || sparse.len() <= bytes_max.max(empty().len()));
            }
            prop_assert_eq!(&ranks(&sparse), &plain);
            prop_assert_eq!(&ranks(&dense), &plain);
        }

    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn kernels_match_a_loop_over_registers(seed: u64, lowest in 0..64u8, span in 1..=64u8) {
            let mut rng = Rng::new(seed);
            let mut random = || (lowest + rng.next() as u8 % span).min(63);
            let left: [u8; REGISTERS] = std::array::from_fn(|_| random());
            let right: [u8; REGISTERS] = std::array::from_fn(|_| random());
            let mut expected_packed = [0; PACKED_BYTES];
            let mut expected_union = left;
            let mut expected_histogram = [0; 64];
            for index in 0..REGISTERS {
                set_dense(&mut expected_packed, index, right[index]);
                expected_union[index] = left[index].max(right[index]);
                expected_histogram[usize::from(left[index])] += 1;
            }
            with_each_instruction_set(|| {
                let mut packed = [0xff; PACKED_BYTES];
                kernels::pack(&right, &mut packed);
                assert!(packed == expected_packed);
                let mut union = left;
                kernels::merge(&mut union, &packed);
                assert!(union == expected_union);
                assert_eq!(kernels::histogram(&left), expected_histogram);
            });
        }
    }

    proptest! {
        #[test]
        fn raising_all_registers_matches_raising_each(
            own in clustered_updates(),
            others in clustered_updates(),
            bytes_max in prop_oneof![16..120usize, Just(SPARSE_BYTES_DEFAULT)],
        ) {
            let mut value = empty();
            let mut registers = Registers::default();
            for update in &own {
                raise(&mut value, *update, usize::MAX);
            }
            for update in own.iter().chain(&others) {
                registers.0[update.index] = update.rank.max(registers.0[update.index]);
            }
            let mut expected = value.clone();
            for (index, &rank) in registers.0.iter().enumerate().filter(|(_, rank)| **rank > 0) {
                raise(&mut expected, Update { index, rank }, bytes_max);
            }
            prop_assert_eq!(registers.raise_all(value, bytes_max), expected);
        }

        #[test]
        fn arbitrary_input_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let value = [b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0", &bytes[..]].concat();
            if let Ok(sketch) = Sketch::check(&value) {
                count(&sketch);
            }
        }
    }
}
