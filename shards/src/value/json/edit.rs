//! Describes a write as edits of the unchanged document, checks them against the limits, and
//! rewrites a block with them.
//!
//! Planning can fail and changes nothing. Applying cannot fail. An edit inside a value that another
//! edit replaces or removes is dropped.

use super::encoding::{self, Header, Link, Tag, header};
use super::tree::INLINE_BYTES_MAX;
use super::view::Place;
use super::{DEPTH_MAX, Document, Error, Kind, SIZE_MAX, Value};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::ops::Range;

/// Replaces the whole entries from `place` to `end` with others.
pub(crate) struct Edit<'v> {
    pub(super) place: Place,
    end: u32,
    pub(super) bytes: Cow<'v, [u8]>,
    /// Whether it replaces a scalar with one of the same length, so that nothing else changes.
    pub(crate) is_overwrite: bool,
}

impl Edit<'_> {
    fn range(&self) -> Range<usize> {
        self.place.offset as usize..self.end as usize
    }

    /// The end of a container has the same offset as the entry that follows it.
    fn position(&self) -> (u32, u32, Reverse<u8>, u32) {
        (
            self.place.block,
            self.place.offset,
            Reverse(self.place.level),
            self.end,
        )
    }

    /// Whether it inserts or removes children, as opposed to replacing a value.
    pub(super) fn changes_count(&self) -> bool {
        self.bytes.is_empty() || self.range().is_empty()
    }

    #[inline]
    pub(super) fn overwrite(&self, block: &mut [u8]) {
        block[self.range()].copy_from_slice(&self.bytes);
    }
}

/// The edits of one command to one document.
pub(crate) struct Plan<'v> {
    edits: Vec<Edit<'v>>,
    /// By how much the document may still grow. Edits that shrink it do not add to this.
    pub(super) spare_size: usize,
}

impl<'v> Plan<'v> {
    #[inline]
    pub(crate) fn new(root: Value<'_>) -> Plan<'v> {
        // No packed document is larger than the lower bound, so both forms get the same allowance.
        Plan {
            edits: Vec::with_capacity(1),
            spare_size: SIZE_MAX - root.tree_size().unwrap_or(0).max(2 * INLINE_BYTES_MAX),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    #[inline]
    pub(crate) fn replace(&mut self, old: Value<'_>, new: Cow<'v, Document>) -> Result<(), Error> {
        check_depth(usize::from(old.place.depth) + new.depth)?;
        let size = encoding::size(&new.packed, |_| {});
        self.grow(size - old.size_up_to(size))?;
        let is_scalar =
            |entry: &[u8]| !matches!(Tag::of(entry[0]), Tag::Array | Tag::Object | Tag::Link);
        let is_overwrite =
            old.entry.len() == new.packed.len() && is_scalar(old.entry) && is_scalar(&new.packed);
        let bytes = match new {
            Cow::Borrowed(new) => Cow::Borrowed(&new.packed[..]),
            Cow::Owned(new) => Cow::Owned(new.packed),
        };
        self.edits.push(Edit {
            place: old.place,
            end: old.place.offset + old.entry.len() as u32,
            bytes,
            is_overwrite,
        });
        Ok(())
    }

    /// Removes an element or a member. `value` must not be the root.
    pub(crate) fn remove(&mut self, value: Value<'_>) {
        let Place { offset, .. } = value.place;
        self.push(
            Place {
                offset: offset - value.name_bytes,
                ..value.place
            },
            offset + value.entry.len() as u32,
            Vec::new(),
        );
    }

    /// Removes existing elements of an array.
    pub(crate) fn remove_range(&mut self, array: Value<'_>, range: Range<usize>) {
        let mut cursor = array.seek(range.start);
        let mut left = range.len();
        while left > 0 {
            let start = cursor.run.place;
            left -= cursor.run.skip(left);
            self.push(start, cursor.run.place.offset, Vec::new());
            assert!(
                left == 0 || cursor.next_block().is_some(),
                "the range is within the array"
            );
        }
    }

    /// Inserts elements before the one at `index`, or at the end.
    pub(crate) fn insert(
        &mut self,
        array: Value<'_>,
        index: usize,
        values: &[Document],
    ) -> Result<(), Error> {
        let mut bytes = Vec::new();
        values
            .iter()
            .for_each(|value| bytes.extend_from_slice(&value.packed));
        self.insert_entries(
            array,
            index,
            bytes,
            values.iter().map(|value| value.depth).max().unwrap_or(0),
        )
    }

    /// Appends a member that the object does not have. `name` must be UTF-8.
    pub(crate) fn add_member(
        &mut self,
        object: Value<'_>,
        name: &[u8],
        value: &Document,
    ) -> Result<(), Error> {
        let mut bytes = Vec::with_capacity(name.len() + value.packed.len() + 5);
        encoding::put(Tag::of_string(name), name, &mut bytes);
        bytes.extend_from_slice(&value.packed);
        self.insert_entries(object, usize::MAX, bytes, value.depth)
    }

    /// Appends UTF-8 to a string.
    pub(crate) fn append(&mut self, string: Value<'_>, suffix: &[u8]) -> Result<(), Error> {
        let text = [string.text(), suffix].concat();
        self.replace(
            string,
            Cow::Owned(Document::of(Tag::of_string(&text), &text)),
        )
    }

    pub(crate) fn set_bool(&mut self, old: Value<'_>, new: bool) -> Result<(), Error> {
        self.replace(
            old,
            Cow::Owned(Document::of(
                Tag::Literal,
                if new { b"true" } else { b"false" },
            )),
        )
    }

    /// Empties a container or sets a number to zero, unless that is its value already. Ignores
    /// other types.
    pub(crate) fn clear(&mut self, value: Value<'_>) -> Result<(), Error> {
        match value.kind() {
            Kind::Array | Kind::Object if value.children().next().is_some() => {
                self.replace(value, Cow::Owned(Document::of(value.tag(), b"")))
            }
            Kind::Number if value.as_f64() != Some(0.0) => {
                self.replace(value, Cow::Owned(Document::of(Tag::Number, b"0")))
            }
            _ => Ok(()),
        }
    }

    /// `depth` is the nesting of the new values.
    pub(super) fn insert_entries(
        &mut self,
        container: Value<'_>,
        index: usize,
        bytes: Vec<u8>,
        depth: usize,
    ) -> Result<(), Error> {
        let place = container.seek(index).run.place;
        check_depth(usize::from(place.depth) + depth)?;
        self.grow(encoding::size(&bytes, |_| {}))?;
        self.push(place, place.offset, bytes);
        Ok(())
    }

    fn push(&mut self, place: Place, end: u32, bytes: Vec<u8>) {
        self.edits.push(Edit {
            place,
            end,
            bytes: bytes.into(),
            is_overwrite: false,
        });
    }

    #[inline]
    fn grow(&mut self, size: usize) -> Result<(), Error> {
        let Some(spare_size) = self.spare_size.checked_sub(size) else {
            return Err(Error::TOO_LARGE);
        };
        self.spare_size = spare_size;
        Ok(())
    }

    /// Whether two edits write different values to one place, as when a patch is merged into a
    /// value and into a part of it.
    pub(crate) fn has_conflict(&mut self) -> bool {
        self.edits.sort_by_key(Edit::position);
        self.edits
            .windows(2)
            .any(|pair| pair[0].position() == pair[1].position() && pair[0].bytes != pair[1].bytes)
    }

    /// The edits in the order of their positions. Of those with the same range, only the first is
    /// kept.
    #[inline]
    pub(crate) fn sorted_edits(&mut self) -> &[Edit<'v>] {
        if self.edits.len() > 1 {
            self.edits.sort_by_key(Edit::position);
            self.edits.dedup_by_key(|edit| edit.position());
        }
        &self.edits
    }
}

#[inline]
fn check_depth(depth: usize) -> Result<(), Error> {
    if depth > DEPTH_MAX {
        Err(Error::TOO_DEEP)
    } else {
        Ok(())
    }
}

/// Copies a block with its edits applied.
pub(super) struct Rewriter<'a> {
    source: &'a [u8],
    edits: &'a [Edit<'a>],
    unlinked: &'a mut Vec<Link>,
    pub(super) out: Vec<u8>,
    /// The number of edits that were not dropped.
    pub(super) applied: usize,
    /// See [`encoding::size`].
    pub(super) size_change: isize,
    /// Whether a value may now be too long to stay in the block.
    pub(super) has_long_value: bool,
}

impl<'a> Rewriter<'a> {
    /// The output starts with `prefix`. The links that are replaced or removed are added to
    /// `unlinked`.
    #[inline]
    pub(super) fn run(
        prefix: &[u8],
        source: &'a [u8],
        edits: &'a [Edit<'a>],
        unlinked: &'a mut Vec<Link>,
    ) -> Rewriter<'a> {
        let mut out = Vec::with_capacity(
            prefix.len() + source.len() + edits[0].bytes.len() - edits[0].range().len(),
        );
        out.extend(prefix);
        let mut rewriter = Rewriter {
            source,
            edits,
            unlinked,
            out,
            applied: 0,
            size_change: 0,
            has_long_value: false,
        };
        rewriter.rewrite(0..source.len(), 0);
        rewriter
    }

    /// Copies the children of one container, or the whole block at level 0.
    fn rewrite(&mut self, Range { start: mut at, end }: Range<usize>, level: u8) {
        while let Some(edit) = self
            .edits
            .first()
            .filter(|edit| edit.place.level >= level && edit.range().start <= end)
        {
            let range = edit.range();
            let is_nested = edit.place.level > level;
            if range.start < at + usize::from(is_nested) {
                self.edits = &self.edits[1..];
            } else if is_nested {
                at = self.rewrite_container(at, range.start, level);
            } else {
                self.edits = &self.edits[1..];
                self.out.extend_from_slice(&self.source[at..range.start]);
                self.out.extend_from_slice(&edit.bytes);
                let removed =
                    encoding::size(&self.source[range.clone()], |link| self.unlinked.push(link));
                self.size_change += encoding::size(&edit.bytes, |_| {}) as isize - removed as isize;
                self.has_long_value |= edit.bytes.len() > INLINE_BYTES_MAX;
                at = range.end;
                self.applied += 1;
            }
        }
        self.out.extend_from_slice(&self.source[at..end]);
    }

    /// Copies the entries from `from` through the container around `offset`, and returns its end.
    fn rewrite_container(&mut self, from: usize, offset: usize, level: u8) -> usize {
        let mut at = from;
        while at + header(&self.source[at..]).end < offset {
            at += header(&self.source[at..]).end;
        }
        let Header { tag, start, end } = header(&self.source[at..]);
        self.out.extend_from_slice(&self.source[from..at + start]);
        let out_at = self.out.len() - start;
        self.rewrite(at + start..at + end, level + 1);
        encoding::finish(tag, out_at, start, &mut self.out);
        self.has_long_value |= self.out.len() - out_at > INLINE_BYTES_MAX;
        at + end
    }
}
