//! The first contents of a new index: an external sort, whose last run stays in one buffer.

use crate::resp::{pack, take_packed};
use crate::write_buffer::check_sizes;
use crate::write_buffer::spill::{
    Merge, Run, SegmentFile, Source, Span, Write, resident_bytes_max,
};
use bytes::Bytes;
use sql_types::{Env, Memory, Result, sort_interruptibly};
use std::sync::Arc;

/// All keys share the identifier of their table or index.
const SHARED_BYTES: usize = 4;

/// Keys and values, which are added in any order and then sorted.
#[derive(Default)]
pub struct SortedRows {
    packed: Vec<u8>,
    items: Vec<Item>,
    /// The earlier rows.
    runs: Vec<Run>,
    file: Option<Arc<SegmentFile>>,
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

    /// Moves the rows to a temporary file if they have reached their share of a statement's memory.
    pub fn spill_if_full(&mut self, statement: &Memory, env: &dyn Env) -> Result<()> {
        if self.bytes() < resident_bytes_max(statement) {
            return Ok(());
        }
        self.sort(env)?;
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(SegmentFile::new(statement)?),
        };
        let run = Run::write(&file.clone(), self.writes(&self.items))?;
        run.add_to(&mut self.runs);
        self.packed.clear();
        self.items.clear();
        Ok(())
    }

    /// A copy with all rows in files. Some must be in memory, and sorted.
    pub(crate) fn spilled(&self, file: &Arc<SegmentFile>) -> Result<SortedRows> {
        let mut runs = self.runs.clone();
        Run::write(file, self.writes(&self.items))?.add_to(&mut runs);
        Ok(SortedRows {
            runs,
            ..SortedRows::default()
        })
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

    /// The value of a row whose key is that of another. The rows must be sorted.
    pub fn find_duplicate(&self, env: &dyn Env) -> Result<Option<Vec<u8>>> {
        const ROWS_PER_CHECK: usize = 4096;
        let mut merge = Merge::new(Span::ALL);
        self.add_to(&mut merge, Span::ALL)?;
        let mut previous_key = Vec::new();
        let mut count = 0;
        while let Some((key, value)) = merge.current() {
            // The other row is in the same run or in an older one.
            if key == previous_key || merge.hides_older_write() {
                return Ok(value.map(<[u8]>::to_vec));
            }
            key.clone_into(&mut previous_key);
            count += 1;
            if count % ROWS_PER_CHECK == 0 {
                env.check_interrupt()?;
            }
            merge.advance()?;
        }
        Ok(None)
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len() + self.runs.iter().map(Run::len).sum::<usize>()
    }

    fn rank(&self, key: &[u8]) -> usize {
        self.items
            .partition_point(|item| item.row(&self.packed).0 < key)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let item = self.items.get(self.rank(key));
        match item.map(|item| item.row(&self.packed)) {
            Some((found, value)) if found == key => Ok(Some(Bytes::copy_from_slice(value))),
            _ => Ok(Run::get(&self.runs, key)?.flatten()),
        }
    }

    pub(crate) fn add_to<'a>(&'a self, merge: &mut Merge<'a>, span: Span<'a>) -> Result<()> {
        for run in &self.runs {
            merge.add(run.source(span)?);
        }
        let items = match span.range {
            Some(range) => &self.items[self.rank(&range.start)..self.rank(&range.end)],
            None => &self.items,
        };
        merge.add(Source::of(span.in_order(self.writes(items))));
        Ok(())
    }

    fn writes<'a>(&'a self, items: &'a [Item]) -> impl DoubleEndedIterator<Item = Write<'a>> {
        items.chunks(64).flat_map(|items| {
            // Sorted rows are scattered over the buffer. Touching many at once overlaps their cache
            // misses.
            std::hint::black_box(
                items
                    .iter()
                    .fold(0, |sum, item| sum ^ self.packed[item.offset()]),
            );
            let rows = items.iter().map(|item| item.row(&self.packed));
            rows.map(|(key, value)| (key, Some(value)))
        })
    }
}
