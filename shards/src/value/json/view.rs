//! Reads a value of a document in place, in either form.

use super::encoding::{self, Header, Link, Tag, header};
use super::tree::{Node, ROOT_BLOCK, Tree};
use super::{Budget, Error, Number};

/// The type of a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Null,
    Bool,
    Number,
    String,
    Array,
    Object,
}

/// A value, and its position in its document.
#[derive(Clone, Copy)]
pub struct Value<'a> {
    /// Its bytes in its block, which may be a link.
    pub(super) entry: &'a [u8],
    tree: Option<&'a Tree>,
    pub(super) place: Place,
    /// The length of the entry before it, if it is the value of a member.
    pub(super) name_bytes: u32,
}

/// A position between two entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) block: u32,
    pub(super) offset: u32,
    /// The number of containers around it in the document.
    pub(super) depth: u8,
    /// The number of containers around it in its block.
    pub(super) level: u8,
}

impl<'a> Value<'a> {
    #[inline]
    pub(super) fn root(entry: &'a [u8], tree: Option<&'a Tree>) -> Value<'a> {
        Value {
            entry,
            tree,
            place: Place {
                block: ROOT_BLOCK,
                offset: 0,
                depth: 0,
                level: 0,
            },
            name_bytes: 0,
        }
    }

    /// Its type.
    #[inline]
    pub fn kind(self) -> Kind {
        match self.tag() {
            Tag::Literal if self.entry[1] == b'n' => Kind::Null,
            Tag::Literal => Kind::Bool,
            Tag::Number => Kind::Number,
            Tag::String | Tag::Escaped => Kind::String,
            Tag::Array => Kind::Array,
            Tag::Object => Kind::Object,
            Tag::Link => unreachable!("a link does not lead to a link"),
        }
    }

    /// The value of a boolean.
    pub fn as_bool(self) -> Option<bool> {
        (self.kind() == Kind::Bool).then(|| self.text() == b"true")
    }

    /// The nearest double to a number. It is always finite.
    pub fn as_f64(self) -> Option<f64> {
        self.as_number().map(Number::to_f64)
    }

    pub(crate) fn as_number(self) -> Option<Number<'a>> {
        (self.tag() == Tag::Number).then(|| Number(self.text()))
    }

    /// The UTF-8 of a string, without quotes or escapes.
    pub fn as_string(self) -> Option<&'a [u8]> {
        (self.kind() == Kind::String).then(|| self.text())
    }

    /// The UTF-8 of a string, or the JSON text of another scalar. Empty for a container.
    #[inline]
    pub fn text(self) -> &'a [u8] {
        match (header(self.entry), self.tree) {
            _ if self.tag().is_container() => &[],
            (Header { tag: Tag::Link, .. }, Some(tree)) => {
                encoding::payload(&tree.block(Link::of(self.entry).id).bytes)
            }
            (Header { start, .. }, _) => &self.entry[start..],
        }
    }

    /// The number of elements or members; zero for a scalar.
    pub fn count(self) -> usize {
        self.node()
            .map_or_else(|| self.children().count(), |(tree, node)| tree.count(node))
    }

    /// The elements of an array, or the values of an object's members. Nothing for a scalar.
    pub fn children(self) -> impl Iterator<Item = Value<'a>> {
        self.members().map(|(_, value)| value)
    }

    /// Like [`Value::children`], with the names. Those of elements are empty.
    pub fn members(self) -> impl Iterator<Item = (&'a [u8], Value<'a>)> {
        self.seek(0)
    }

    /// The member of an object with this name. O(1) in a stored document.
    #[inline(always)]
    pub fn get(self, name: &[u8]) -> Option<Value<'a>> {
        if self.tag() != Tag::Object {
            return None;
        }
        let Some((tree, node)) = self.node() else {
            return self.inline_run().find(name);
        };
        tree.find_member(Link::of(self.entry).id, node, name, |block| {
            self.block_run(tree, block).find(name)
        })
    }

    /// The element of an array at `index`, which counts from the end if it is negative. O(log n).
    #[inline]
    pub fn at(self, index: i64) -> Option<Value<'a>> {
        let index = usize::try_from(if index < 0 {
            index + self.count() as i64
        } else {
            index
        })
        .ok()?;
        if self.tag() == Tag::Array {
            self.seek(index).next().map(|(_, value)| value)
        } else {
            None
        }
    }

    /// The elements of an array from `index` on.
    pub(crate) fn elements_from(self, index: usize) -> impl Iterator<Item = Value<'a>> {
        self.seek(index).map(|(_, value)| value)
    }

    /// The children from `index` on. If there are none, the cursor is at the end of the container.
    #[inline(always)]
    pub(super) fn seek(self, index: usize) -> Cursor<'a> {
        let is_object = self.tag() == Tag::Object;
        let (mut run, later_blocks, skipped) = match self.node() {
            Some((tree, node)) => {
                let (block, later_blocks) = tree.blocks_from(node, index);
                (
                    self.block_run(tree, block),
                    later_blocks,
                    index - tree.block(block).first as usize,
                )
            }
            None => (self.inline_run(), &[][..], index),
        };
        run.skip(skipped.saturating_mul(1 + usize::from(is_object)));
        Cursor {
            run,
            later_blocks,
            is_object,
        }
    }

    /// Whether two values are the same, apart from the order of members. With `is_strict`, an
    /// integer equals no other number. Only `self` may be a long [`Document`](super::Document), in
    /// which finding a member takes linear time.
    pub(crate) fn equals(
        self,
        other: Value<'_>,
        is_strict: bool,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        budget.spend_on(self.text().len().min(other.text().len()))?;
        if let Some((left, right)) = self.as_number().zip(other.as_number()) {
            budget.spend(1 + left.parse_steps() + right.parse_steps())?;
            return Ok((!is_strict || left.is_integer() == right.is_integer())
                && left.compare(right).is_eq());
        }
        if self.kind() != other.kind() || self.text() != other.text() {
            return Ok(false);
        }
        let mut others = other.children();
        for (name, child) in self.members() {
            budget.spend_on(name.len())?;
            match others.next().and_then(|element| {
                if self.tag() == Tag::Object {
                    other.get(name)
                } else {
                    Some(element)
                }
            }) {
                Some(counterpart) if child.equals(counterpart, is_strict, budget)? => {}
                _ => return Ok(false),
            }
        }
        Ok(others.next().is_none())
    }

    /// The smaller of `max` and the value's size; see [`encoding::size`]. O(`max`).
    #[inline]
    pub(crate) fn size_up_to(self, max: usize) -> usize {
        if self.tag().is_container() {
            self.container_size_up_to(max)
        } else {
            max.min(self.text().len() + 1)
        }
    }

    fn container_size_up_to(self, max: usize) -> usize {
        let mut size = 2;
        let mut members = self.members();
        while size < max
            && let Some((name, child)) = members.next()
        {
            size += name.len() + usize::from(self.tag() == Tag::Object);
            size += child.size_up_to(max.saturating_sub(size));
        }
        size.min(max)
    }

    /// The number of levels of containers in it. O(n).
    pub(super) fn nesting(self) -> usize {
        usize::from(self.tag().is_container())
            + self.children().map(Value::nesting).max().unwrap_or(0)
    }

    /// Appends the packed form.
    pub(super) fn pack(self, out: &mut Vec<u8>) {
        match self.tree {
            Some(tree) => tree.pack_entries(self.entry, out),
            None => out.extend_from_slice(self.entry),
        }
    }

    /// The size of its whole document, if that is a tree.
    pub(super) fn tree_size(self) -> Option<usize> {
        self.tree.map(Tree::size)
    }

    /// Its own tag, also behind a link.
    #[inline(always)]
    pub(super) fn tag(self) -> Tag {
        match Tag::of(self.entry[0]) {
            Tag::Link => Tag::of(self.entry[1]),
            tag => tag,
        }
    }

    #[inline(always)]
    fn node(self) -> Option<(&'a Tree, &'a Node)> {
        let tree = self
            .tree
            .filter(|_| Tag::of(self.entry[0]) == Tag::Link && self.tag().is_container())?;
        Some((tree, tree.node(Link::of(self.entry).id)))
    }

    /// The children of a container that is not behind a link. Empty for a scalar.
    #[inline(always)]
    fn inline_run(self) -> Run<'a> {
        let Header { tag, start, end } = header(self.entry);
        let start = if tag.is_container() { start } else { end };
        let Place {
            block,
            offset,
            depth,
            level,
        } = self.place;
        let place = Place {
            block,
            offset: offset + start as u32,
            depth: depth + 1,
            level: level + 1,
        };
        Run {
            rest: &self.entry[start..],
            tree: self.tree,
            place,
        }
    }

    #[inline(always)]
    fn block_run(self, tree: &'a Tree, block: u32) -> Run<'a> {
        Run {
            rest: &tree.block(block).bytes,
            tree: self.tree,
            place: Place {
                block,
                offset: 0,
                depth: self.place.depth + 1,
                level: 0,
            },
        }
    }
}

/// The remaining children of a container in one block.
pub(super) struct Run<'a> {
    rest: &'a [u8],
    tree: Option<&'a Tree>,
    pub(super) place: Place,
}

impl<'a> Run<'a> {
    /// Skips up to `count` entries and returns how many there were.
    #[inline]
    pub(super) fn skip(&mut self, count: usize) -> usize {
        let mut at = 0;
        let mut skipped = 0;
        while skipped < count && at < self.rest.len() {
            at = at + header(&self.rest[at..]).end;
            skipped += 1;
        }
        self.take(at);
        skipped
    }

    #[inline(always)]
    fn take(&mut self, bytes: usize) -> &'a [u8] {
        let taken;
        (taken, self.rest) = self.rest.split_at(bytes);
        self.place.offset += bytes as u32;
        taken
    }

    #[inline(always)]
    fn take_value(&mut self, name_bytes: usize) -> Value<'a> {
        let place = self.place;
        Value {
            entry: self.take(header(self.rest).end),
            tree: self.tree,
            place,
            name_bytes: name_bytes as u32,
        }
    }

    #[inline(always)]
    fn find(mut self, name: &[u8]) -> Option<Value<'a>> {
        let mut rest = self.rest;
        while !rest.is_empty() {
            let Header { start, end, .. } = header(rest);
            // Similar names mostly differ at the end.
            if end - start == name.len()
                && name.last().is_none_or(|last| *last == rest[end - 1])
                && rest[start..end] == *name
            {
                self.take(self.rest.len() - rest.len() + end);
                return Some(self.take_value(end));
            }
            rest = &rest[end..];
            rest = &rest[header(rest).end..];
        }
        None
    }
}

/// Iterates over a container's names and values.
pub(super) struct Cursor<'a> {
    pub(super) run: Run<'a>,
    later_blocks: &'a [u32],
    is_object: bool,
}

impl Cursor<'_> {
    /// Moves to the start of the container's next block.
    pub(super) fn next_block(&mut self) -> Option<()> {
        let block = *self.later_blocks.split_off_first()?;
        self.run.rest = &self.run.tree?.block(block).bytes;
        self.run.place = Place {
            block,
            offset: 0,
            ..self.run.place
        };
        Some(())
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = (&'a [u8], Value<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        while self.run.rest.is_empty() {
            self.next_block()?;
        }
        let name = if self.is_object {
            self.run.take(header(self.run.rest).end)
        } else {
            &[]
        };
        Some((
            if self.is_object {
                encoding::payload(name)
            } else {
                name
            },
            self.run.take_value(name.len()),
        ))
    }
}
