//! The first contents of a new index, in one buffer.

use crate::KeyRange;
use crate::resp::{pack, take_packed};
use crate::write_buffer::check_sizes;
use sql_types::internal::{Env, Result, sort_interruptibly};

/// All keys share the identifier of their table or index.
const SHARED_BYTES: usize = 4;

/// Keys and values, which are added in any order and then sorted.
#[derive(Default)]
pub struct SortedRows {
    packed: Vec<u8>,
    items: Vec<Item>,
}

/// The first bytes of a key after the shared ones, which decide most comparisons, and then the
/// row's offset.
#[derive(Clone, Copy)]
struct Item(u128);

const OFFSET_BITS: u32 = 40;

impl Item {
    fn head(self) -> u128 {
        self.0 >> OFFSET_BITS
    }

    fn offset(self) -> usize {
        self.0 as usize & ((1 << OFFSET_BITS) - 1)
    }

    fn row(self, packed: &[u8]) -> (&[u8], &[u8]) {
        let mut rest = &packed[self.offset()..];
        take_packed(&mut rest)
            .zip(take_packed(&mut rest))
            .expect("the offset is that of a row")
    }
}

impl SortedRows {
    /// Fails if the key or the value is too large.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        check_sizes(key, value)?;
        let own = &key[SHARED_BYTES..];
        let mut head = [0; 16];
        head.iter_mut().zip(own).for_each(|(to, from)| *to = *from);
        self.items.push(Item(
            u128::from_be_bytes(head) >> OFFSET_BITS << OFFSET_BITS | self.packed.len() as u128,
        ));
        pack(&mut self.packed, key);
        pack(&mut self.packed, value);
        Ok(())
    }

    /// Must follow the last [`Self::push`].
    pub fn sort(&mut self, env: &dyn Env) -> Result<()> {
        let key = |item: &Item| item.row(&self.packed).0;
        sort_interruptibly(&mut self.items, env, |a, b| a.head().cmp(&b.head()))?;
        // Rows come in the order of the primary key, with which entries end, so most ties are in
        // order and are read only once.
        for (number, ties) in self
            .items
            .chunk_by_mut(|a, b| a.head() == b.head())
            .filter(|ties| ties.len() > 1)
            .enumerate()
        {
            if number % 64 == 0 {
                env.check_interrupt()?;
            }
            sort_interruptibly(ties, env, |a, b| key(a).cmp(key(b)))?;
        }
        Ok(())
    }

    /// The memory in use.
    pub fn bytes(&self) -> usize {
        self.packed.len() + size_of_val(&self.items[..])
    }

    /// The keys and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.items.chunks(64).flat_map(|items| {
            // Sorted rows are scattered over the buffer. Touching many at once overlaps their cache
            // misses.
            std::hint::black_box(
                items
                    .iter()
                    .fold(0, |sum, item| sum ^ self.packed[item.offset()]),
            );
            items.iter().map(|item| item.row(&self.packed))
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    fn rank(&self, key: &[u8]) -> usize {
        self.items
            .partition_point(|item| item.row(&self.packed).0 < key)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let (found, value) = self.items.get(self.rank(key))?.row(&self.packed);
        (found == key).then_some(value)
    }

    pub(crate) fn range(
        &self,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> + use<'_> {
        self.items[self.rank(&range.start)..self.rank(&range.end)]
            .iter()
            .map(|item| item.row(&self.packed))
    }
}
