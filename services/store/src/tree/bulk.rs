//! Inserts and removes adjacent rows a leaf at a time.

use super::{Child, LEAF_BYTES_MAX, LEAF_SLACK_BYTES, Leaf, Node, Row, Tree};
use std::iter::Peekable;

/// The result of [`Tree::remove_first`].
pub(crate) struct RemovedRows(Vec<Leaf>);

impl RemovedRows {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Row<'_>> {
        self.0.iter().flat_map(Leaf::rows)
    }
}

impl Tree {
    /// Inserts or replaces rows, whose values are given in two parts. It is fastest for new keys in
    /// ascending order.
    pub(crate) fn extend<'a, K: AsRef<[u8]> + Copy>(
        &mut self,
        rows: impl Iterator<Item = (K, [&'a [u8]; 2])>,
    ) {
        let mut rows = rows.peekable();
        while let Some(&(key, value)) = rows.peek() {
            if self.insert_adjacent(&mut rows) == 0 {
                self.set(key.as_ref(), Some(&value.concat()));
                rows.next();
            }
        }
    }

    /// Inserts up to a leaf of leading rows that ascend and fall between the same two keys. Returns
    /// zero only if the first key exists.
    pub(crate) fn insert_adjacent<'a, K: AsRef<[u8]> + Copy>(
        &mut self,
        rows: &mut Peekable<impl Iterator<Item = (K, [&'a [u8]; 2])>>,
    ) -> usize {
        let Some(&(first, _)) = rows.peek() else {
            return 0;
        };
        let mut totals = self.totals;
        let count = self.edit(first.as_ref(), |leaf, bound| {
            leaf.cut_at(first.as_ref(), &mut totals);
            let Err(index) = leaf.search(first.as_ref()) else {
                return (0, Vec::new());
            };
            let run = Leaf::take_run(
                rows,
                if index < leaf.offsets.len() {
                    Some(leaf.row(index).0)
                } else {
                    bound
                },
            );
            run.rows()
                .for_each(|row| totals.add(seahash::hash(row.0), row));
            (run.offsets.len(), leaf.insert_run(index, run))
        });
        self.totals = totals;
        count
    }

    /// Inserts or replaces a row. It needs no search if the key is the highest.
    pub(crate) fn put_last(&mut self, key: &[u8], value: &[u8]) {
        let is_appended = self.edit(key, |leaf, _| {
            let len = leaf.offsets.len();
            let fits = len > 0
                && !leaf.has_blocks()
                && leaf.row(len - 1).0 < key
                && leaf.bytes.len() + 2 + key.len() + value.len() <= LEAF_BYTES_MAX;
            if fits {
                leaf.offsets.push(leaf.bytes.len() as u32);
                leaf.write_row(len, key, value);
            }
            (fits, Vec::new())
        });
        if is_appended {
            self.totals.add(seahash::hash(key), (key, value))
        } else {
            drop(self.set(key, Some(value)))
        }
    }

    /// Removes the rows with the lowest keys. There must be that many, and no postings.
    pub(crate) fn remove_first(&mut self, mut count: usize) -> RemovedRows {
        let mut removed = RemovedRows(Vec::new());
        while count > 0 {
            let front = self.edit(&[], |leaf, _| {
                let kept = count.min(leaf.offsets.len())..leaf.offsets.len();
                let mut front = std::mem::replace(leaf, leaf.copy(kept.clone()));
                front.bytes.truncate(front.offset(kept.start));
                front.offsets.truncate(kept.start);
                (front, Vec::new())
            });
            assert!(!front.offsets.is_empty(), "the tree has too few rows");
            count -= front.offsets.len();
            removed.0.push(front);
        }
        removed
            .iter()
            .for_each(|row| self.totals.remove(seahash::hash(row.0), row));
        removed
    }
}

impl Leaf {
    /// Takes the first row, and those after it that ascend, stay below `bound` and fit.
    pub(super) fn take_run<'a, K: AsRef<[u8]> + Copy>(
        rows: &mut Peekable<impl Iterator<Item = (K, [&'a [u8]; 2])>>,
        bound: Option<&[u8]>,
    ) -> Leaf {
        let mut run = Leaf::new(Vec::with_capacity(LEAF_BYTES_MAX), Vec::new());
        let mut last = None::<K>;
        while let Some(&(next, [head, tail])) = rows.peek() {
            let key = next.as_ref();
            let size = 2 + key.len() + head.len() + tail.len();
            match last.replace(next) {
                Some(last) if key <= last.as_ref() || bound.is_some_and(|bound| bound <= key) => {
                    break;
                }
                Some(_) if run.bytes.len() + size > LEAF_BYTES_MAX => break,
                Some(_) => {}
                None => {
                    run.bytes.reserve_exact(size);
                    run.offsets.reserve_exact(LEAF_BYTES_MAX.div_ceil(size));
                }
            }
            run.offsets.push(run.bytes.len() as u32);
            run.bytes.extend_from_slice(
                &u16::try_from(key.len())
                    .expect("callers limit key lengths")
                    .to_le_bytes(),
            );
            [key, head, tail]
                .iter()
                .for_each(|part| run.bytes.extend_from_slice(part));
            rows.next();
        }
        run
    }

    /// Returns the new right siblings.
    fn insert_run(&mut self, index: usize, run: Leaf) -> Vec<Child> {
        let len = self.offsets.len();
        let mut siblings = Vec::new();
        // Halving would leave half-empty leaves behind ascending keys, and would copy a large row.
        let can_halve = index < len
            && run.bytes.len() < LEAF_BYTES_MAX / 2
            && self.bytes.len() <= LEAF_BYTES_MAX;
        if len == 0 || can_halve || self.bytes.len() + run.bytes.len() <= LEAF_BYTES_MAX {
            let start = self.offset(index) as u32;
            self.offsets.insert(index, start);
            self.resize_row(index, run.bytes.len())
                .copy_from_slice(&run.bytes);
            self.offsets.splice(
                index + 1..index + 1,
                run.offsets[1..].iter().map(|offset| start + offset),
            );
            self.split(&mut siblings);
            return siblings;
        }
        let is_compact = run.bytes.capacity() <= run.bytes.len() + LEAF_SLACK_BYTES
            && run.offsets.capacity() <= 2 * run.offsets.len();
        let run = if is_compact {
            run
        } else {
            run.copy(0..run.offsets.len())
        };
        siblings.push(
            Node::Leaf(if index == 0 {
                std::mem::replace(self, run)
            } else {
                run
            })
            .into_child(),
        );
        if (1..len).contains(&index) {
            siblings.push(Node::Leaf(self.copy(index..len)).into_child());
            *self = self.copy(0..index);
        }
        siblings
    }
}
