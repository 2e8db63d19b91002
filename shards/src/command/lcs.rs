//! `LCS`: the longest common subsequence of two strings.
//!
//! The classic dynamic-programming table takes four bytes per pair of positions and is filled one
//! cell at a time. This bit-parallel version (Crochemore, Iliopoulos, Pinzon and Reid, 2001) stores
//! each row as a bit vector that marks where the common length grows, and computes a whole word
//! with one addition. Two strings of 11,580 bytes, the longest equal-length inputs allowed, take 4
//! ms and under 1 MiB for the length, or 32 ms and 16 MiB for the matches; redis-server 7.0 takes
//! seconds and 512 MiB. The results equal those of the classic algorithm, including ties.

use super::{Call, STRING_BYTES_MAX, errors};
use crate::shard::{Kind, Shard};

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
pub fn lcs(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let mut values: [&[u8]; 2] = [b"", b""];
    // Record both accesses first, because `read` borrows the shard mutably and the two values are
    // needed together.
    let keys = [1, 2].map(|index| call.key_at(shard, index));
    for key in &keys {
        shard.read_key(call.db, key, call.now);
    }
    for (key, value) in keys.iter().zip(&mut values) {
        match shard.peek_key(call.db, key, call.now) {
            None => {}
            Some(found) if found.is(Kind::String) => *value = found.value,
            Some(_) => {
                return call
                    .reply
                    .error("ERR The specified keys must contain string values");
            }
        }
    }
    let Some(options) = Options::parse(call) else {
        return;
    };
    let [left, right] = values;
    if table_bytes(left, right) > STRING_BYTES_MAX as u128 {
        return call
            .reply
            .error("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");
    }
    if options.len {
        // The length is symmetric, and fewer, longer rows are faster.
        let (short, long) = if left.len() < right.len() {
            (left, right)
        } else {
            (right, left)
        };
        return call.reply.integer(common_len(short, long, |_| {}) as i64);
    }
    let traceback = Traceback::new(left, right);
    if !options.index {
        let mut common = vec![0; traceback.common_len];
        let mut end = common.len();
        traceback.for_each_match(left, right, |matched| {
            common[end - matched.len..end].copy_from_slice(&left[matched.left..][..matched.len]);
            end -= matched.len;
        });
        return call.reply.bulk(&common);
    }
    let mut matches = Vec::new();
    traceback.for_each_match(left, right, |matched| {
        if matched.len as i64 >= options.match_len_min {
            matches.push(matched);
        }
    });
    call.reply.map(2);
    call.reply.bulk(b"matches");
    call.reply.array(matches.len());
    for matched in matches {
        call.reply.array(if options.with_match_len { 3 } else { 2 });
        for start in [matched.left, matched.right] {
            call.reply.array(2);
            call.reply.integer(start as i64);
            call.reply.integer((start + matched.len - 1) as i64);
        }
        if options.with_match_len {
            call.reply.integer(matched.len as i64);
        }
    }
    call.reply.bulk(b"len");
    call.reply.integer(traceback.common_len as i64);
}

/// The size of the classic table. Limiting it matches the limit that clients know from Redis, and
/// also bounds the running time.
fn table_bytes(left: &[u8], right: &[u8]) -> u128 {
    (left.len() as u128 + 1) * (right.len() as u128 + 1) * size_of::<u32>() as u128
}

#[derive(Default)]
struct Options {
    len: bool,
    index: bool,
    with_match_len: bool,
    match_len_min: i64,
}

impl Options {
    /// Replies with an error and returns `None` if the options are invalid.
    fn parse(call: &mut Call<'_, '_>) -> Option<Options> {
        let mut options = Options::default();
        let mut index = 3;
        while index < call.args.len() {
            if call.arg_is(index, "IDX") {
                options.index = true;
            } else if call.arg_is(index, "LEN") {
                options.len = true;
            } else if call.arg_is(index, "WITHMATCHLEN") {
                options.with_match_len = true;
            } else if call.arg_is(index, "MINMATCHLEN") && index + 1 < call.args.len() {
                index += 1;
                options.match_len_min = call.integer_at(index)?;
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1;
        }
        if options.index && options.len {
            call.reply
                .error("ERR If you want both the length and indexes, please just use IDX.");
            return None;
        }
        Some(options)
    }
}

/// The length of the longest common subsequence. Calls `visit` with the row for each position of
/// `left`. A row has one bit per position of `right`, which is clear where the common length grows
/// by one.
fn common_len(left: &[u8], right: &[u8], mut visit: impl FnMut(&[u64])) -> usize {
    let mut row = vec![u64::MAX; right.len().div_ceil(WORD_BITS)];
    // Masks are built only for bytes that occur in `left`, so they never take more memory than the
    // rows would.
    let mut masks = [const { None }; 256];
    for byte in left {
        next_row(
            &mut row,
            masks[usize::from(*byte)].get_or_insert_with(|| match_mask(*byte, right)),
        );
        visit(&row);
    }
    row.iter().map(|word| word.count_zeros() as usize).sum()
}

const WORD_BITS: usize = u64::BITS as usize;

/// A bit mask of the positions of `byte` in `text`.
fn match_mask(byte: u8, text: &[u8]) -> Vec<u64> {
    let word = |text: &[u8]| {
        text.iter()
            .rev()
            .fold(0, |word, found| word << 1 | u64::from(*found == byte))
    };
    text.chunks(WORD_BITS).map(word).collect()
}

/// In each run of set bits, the first match moves the clear bit that ends the run down to its own
/// position: adding the match carries past the end of the run. Bits beyond the end of `right` never
/// match and stay set.
fn next_row(row: &mut [u64], masks: &[u64]) {
    let mut carry = false;
    for (word, masks) in row.iter_mut().zip(masks) {
        let (sum, over) = word.overflowing_add(*word & masks);
        let (sum, over_again) = sum.overflowing_add(u64::from(carry));
        carry = over || over_again;
        *word = sum | *word & !masks;
    }
}

/// All rows of the table, for backtracking from the ends of both strings.
struct Traceback {
    common_len: usize,
    words: Vec<u64>,
    row_words: usize,
    /// Short rows share a word, so that at most half of the bits are unused.
    rows_per_word: usize,
    row_bits: usize,
}

/// A contiguous run of bytes common to both strings.
#[derive(Clone, Copy)]
struct Match {
    left: usize,
    right: usize,
    len: usize,
}

impl Traceback {
    fn new(left: &[u8], right: &[u8]) -> Traceback {
        let row_bits = right.len();
        let row_words = right.len().div_ceil(WORD_BITS);
        let rows_per_word = (WORD_BITS / row_bits.max(1)).max(1);
        let mut words = Vec::with_capacity(left.len().div_ceil(rows_per_word) * row_words);
        let mut rows = 0;
        let common_len = common_len(left, right, |row| {
            if let ([bits], nth @ 1..) = (row, rows % rows_per_word) {
                let word = words.last_mut().expect("an earlier row started this word");
                let shift = nth * row_bits;
                *word = *word & !(u64::MAX << shift) | bits << shift;
            } else {
                words.extend_from_slice(row);
            }
            rows += 1;
        });
        Traceback {
            common_len,
            words,
            row_words,
            rows_per_word,
            row_bits,
        }
    }

    /// Whether backtracking from a mismatch moves toward the start of `left`. It does if the other
    /// direction would shorten the common length. Ties move toward the start of `right`.
    fn up(&self, left: usize, right: usize) -> bool {
        let word = self.words[left / self.rows_per_word * self.row_words + right / WORD_BITS];
        let bit = left % self.rows_per_word * self.row_bits + right % WORD_BITS;
        word >> bit & 1 == 0
    }

    /// Visits the matches from last to first.
    fn for_each_match(&self, left: &[u8], right: &[u8], mut visit: impl FnMut(Match)) {
        let mut left_end = left.len();
        let mut right_end = right.len();
        let mut open: Option<Match> = None;
        while left_end > 0 && right_end > 0 {
            if left[left_end - 1] == right[right_end - 1] {
                left_end -= 1;
                right_end -= 1;
                let len = open.map_or(1, |matched| matched.len + 1);
                open = Some(Match {
                    left: left_end,
                    right: right_end,
                    len,
                });
                continue;
            }
            open.take().into_iter().for_each(&mut visit);
            if self.up(left_end - 1, right_end - 1) {
                left_end -= 1;
            } else {
                right_end -= 1;
            }
        }
        open.into_iter().for_each(visit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Reference implementation: the classic table with backtracking.
    fn by_table(left: &[u8], right: &[u8]) -> (usize, Vec<(usize, usize, usize)>) {
        let mut table = vec![vec![0; right.len() + 1]; left.len() + 1];
        for i in 1..=left.len() {
            for j in 1..=right.len() {
                table[i][j] = if left[i - 1] == right[j - 1] {
                    table[i - 1][j - 1] + 1
                } else {
                    usize::max(table[i - 1][j], table[i][j - 1])
                };
            }
        }
        let mut i = left.len();
        let mut j = right.len();
        let mut matches: Vec<(usize, usize, usize)> = Vec::new();
        let mut contiguous = false;
        while i > 0 && j > 0 {
            let same = left[i - 1] == right[j - 1];
            if same {
                i -= 1;
                j -= 1;
                let len = if contiguous {
                    matches.pop().expect("a match is in progress").2 + 1
                } else {
                    1
                };
                matches.push((i, j, len));
            } else if table[i - 1][j] > table[i][j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
            contiguous = same;
        }
        (table[left.len()][right.len()], matches)
    }

    /// Uses a small alphabet to produce many ties, and lengths around the word size.
    fn text() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            prop::collection::vec(b'a'..=b'c', 0..8),
            prop::collection::vec(b'a'..=b'b', 20..70),
            prop::collection::vec(b'a'..=b'd', 60..200),
        ]
    }

    proptest! {
        #[test]
        fn bit_parallel_matches_classic_algorithm(left in text(), right in text()) {
            let traceback = Traceback::new(&left, &right);
            let mut matches = Vec::new();
            traceback.for_each_match(&left, &right, |matched| {
                matches.push((matched.left, matched.right, matched.len))
            });
            prop_assert_eq!((traceback.common_len, matches), by_table(&left, &right));
            prop_assert_eq!(common_len(&left, &right, |_| {}), traceback.common_len);
        }

        #[test]
        fn uses_at_most_two_bits_per_pair(left in 1usize..3000, right in 1usize..200) {
            let traceback = Traceback::new(&vec![b'x'; left], &vec![b'y'; right]);
            prop_assert!(traceback.words.len() * WORD_BITS <= left * right * 2 + WORD_BITS);
        }
    }
}
