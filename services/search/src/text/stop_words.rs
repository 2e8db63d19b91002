//! The words that an index leaves out.

/// The size of the filter, in which the default list sets about one bit in eight.
const FILTER_BITS: usize = 256;

/// A list of case-folded words.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StopWords {
    sorted: Vec<Vec<u8>>,
    /// Has the [bit](filter_bit) of each word, which spares most other words the search.
    filter: [u64; FILTER_BITS / u64::BITS as usize],
}

impl FromIterator<Vec<u8>> for StopWords {
    fn from_iter<I: IntoIterator<Item = Vec<u8>>>(words: I) -> StopWords {
        let mut list = StopWords::default();
        for word in words {
            let (index, mask) = filter_bit(&word);
            list.filter[index] |= mask;
            list.sorted.push(word);
        }
        list.sorted.sort_unstable();
        list
    }
}

impl StopWords {
    #[inline]
    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        let (index, mask) = filter_bit(word);
        let search = || self.sorted.binary_search_by(|other| other[..].cmp(word));
        self.filter[index] & mask != 0 && search().is_ok()
    }

    /// The words in byte order.
    pub(crate) fn words(&self) -> &[Vec<u8>] {
        &self.sorted
    }
}

/// A word's element of the filter, and its bit there.
#[inline]
fn filter_bit(word: &[u8]) -> (usize, u64) {
    let [first, last] = [word.first(), word.last()].map(|byte| byte.copied().unwrap_or(0));
    let bit = (31 * usize::from(first) + 7 * usize::from(last) + word.len()) % FILTER_BITS;
    (bit / u64::BITS as usize, 1 << (bit % u64::BITS as usize))
}
