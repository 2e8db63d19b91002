//! A node of a large list: consecutive elements that can be read from either end.
//!
//! The elements are in the [node encoding](super::encoding). They can start anywhere in the buffer,
//! so a pop moves nothing, and neither does a push while that side has space.

use super::End;
use super::encoding::{encode, encoded_bytes, skip, take};
use crate::collection::element::{Element, Needle};
use crate::storage::heap::Relocation;

/// Maximum buffer size, unless a single element needs more. Small enough to copy cheaply.
pub(super) const NODE_BYTES: usize = 4096;

/// Minimum buffer size.
const BUFFER_BYTES_MIN: usize = 512;

/// A larger element does not grow a buffer. If it does not fit, it gets its own buffer of the exact
/// size, because a full buffer can waste as many bytes as the element that did not fit.
const ALONE_BYTES_MIN: usize = BUFFER_BYTES_MIN;

/// Consecutive list elements in one buffer.
pub(super) struct Node {
    buffer: Box<[u8]>,
    /// The byte range of the elements in the buffer.
    start: usize,
    end: usize,
    /// The number of elements.
    len: usize,
    /// Identifies a node that changed during a snapshot, or zero; see [`super::snapshot_cursor`].
    pub(super) mark: u64,
}

impl Node {
    /// A node with one element. A small element leaves free space at `end`.
    pub(super) fn of(element: Element<'_>, end: End) -> Node {
        let bytes = encoded_bytes(element);
        let buffer = vec![0; bytes.max(BUFFER_BYTES_MIN)].into_boxed_slice();
        let at = match end {
            End::Head => buffer.len(),
            End::Tail => 0,
        };
        let mut node = Node {
            buffer,
            start: at,
            end: at,
            len: 0,
            mark: 0,
        };
        let is_pushed = node.push(end, element);
        debug_assert!(is_pushed, "the buffer was sized for the element");
        node
    }

    /// A node made of already encoded pieces, with no free space.
    fn of_pieces(pieces: &[&[u8]], len: usize) -> Node {
        let buffer = pieces.concat().into_boxed_slice();
        Node {
            start: 0,
            end: buffer.len(),
            buffer,
            len,
            mark: 0,
        }
    }

    pub(super) fn reallocate(&mut self, pass: &mut Relocation) {
        if pass.reallocates(self.buffer.len()) {
            self.buffer = self.buffer.clone();
        }
    }

    /// A copy with the same elements.
    pub(super) fn copy(&self) -> Node {
        Node::of_pieces(&[self.content()], self.len)
    }

    /// Iterates from first to last.
    pub(super) fn iter(&self) -> impl Iterator<Item = Element<'_>> {
        Run(self.content())
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The encoded size of the elements.
    #[inline]
    pub(super) fn used_bytes(&self) -> usize {
        self.end - self.start
    }

    /// The allocated size.
    #[inline]
    pub(super) fn buffer_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// The encoded elements.
    #[inline]
    pub(super) fn content(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Adds an element at one end. Returns `false` if it does not fit.
    #[inline]
    pub(super) fn push(&mut self, end: End, element: Element<'_>) -> bool {
        let bytes = encoded_bytes(element);
        match end {
            End::Head if self.start >= bytes => {
                encode(&mut self.buffer[self.start - bytes..self.start], element);
                self.start -= bytes;
            }
            End::Tail if self.buffer.len() - self.end >= bytes => {
                encode(&mut self.buffer[self.end..self.end + bytes], element);
                self.end += bytes;
            }
            _ => return false,
        }
        self.len += 1;
        true
    }

    /// Appends elements while they fit. Returns the first that does not.
    #[inline]
    pub(super) fn fill<'e>(
        &mut self,
        elements: &mut impl Iterator<Item = Element<'e>>,
    ) -> Option<Element<'e>> {
        let mut free = &mut self.buffer[self.end..];
        for element in elements {
            let bytes = encoded_bytes(element);
            let Some(target) = free.split_off_mut(..bytes) else {
                return Some(element);
            };
            encode(target, element);
            self.end += bytes;
            self.len += 1;
        }
        None
    }

    /// Makes space at one end for an element, unless it belongs in a new node.
    /// The buffer gets at least as much free space as is copied, which amortizes the copy.
    pub(super) fn grow(&mut self, end: End, element: Element<'_>) -> bool {
        let more = encoded_bytes(element);
        let wanted = self.used_bytes() + more;
        let is_full = if self.buffer.len() >= NODE_BYTES {
            wanted > NODE_BYTES / 2
        } else {
            wanted > NODE_BYTES
        };
        if more > ALONE_BYTES_MIN || is_full {
            return false;
        }
        self.move_to(
            end,
            (2 * wanted)
                .next_power_of_two()
                .clamp(BUFFER_BYTES_MIN, NODE_BYTES),
        );
        true
    }

    /// Moves the elements to a new buffer whose free space is all at `end`.
    fn move_to(&mut self, end: End, buffer_bytes: usize) {
        let used = self.used_bytes();
        let start = match end {
            End::Head => buffer_bytes - used,
            End::Tail => 0,
        };
        let mut buffer = vec![0; buffer_bytes].into_boxed_slice();
        buffer[start..start + used].copy_from_slice(self.content());
        self.buffer = buffer;
        self.start = start;
        self.end = start + used;
    }

    /// The element at one end.
    #[inline]
    pub(super) fn edge(&self, end: End) -> Option<Element<'_>> {
        take(&mut self.content(), end)
    }

    /// Removes the element at one end.
    #[inline]
    pub(super) fn drop_edge(&mut self, end: End) {
        let rest_bytes = skip(self.content(), end).len();
        match end {
            End::Head => self.start = self.end - rest_bytes,
            End::Tail => self.end = self.start + rest_bytes,
        }
        self.len -= 1;
    }

    /// The byte offset of element `within` in the content, or the content's length if `within` is
    /// the element count.
    pub(super) fn offset(&self, within: usize) -> usize {
        let mut rest = self.content();
        if within <= self.len / 2 {
            for _ in 0..within {
                rest = skip(rest, End::Head);
            }
            self.used_bytes() - rest.len()
        } else {
            for _ in within..self.len {
                rest = skip(rest, End::Tail);
            }
            rest.len()
        }
    }

    /// Keeps only the elements `from..to`.
    pub(super) fn keep(&mut self, from: usize, to: usize) {
        let low = self.offset(from);
        let high = self.offset(to);
        self.end = self.start + high;
        self.start += low;
        self.len = to - from;
    }

    /// Counts the occurrences of an element.
    pub(super) fn count_equal(&self, sought: &Needle<'_>) -> usize {
        Run(self.content())
            .filter(|other| sought.matches(*other))
            .count()
    }

    /// Removes up to `limit` occurrences of an element, after its `first` ones.
    pub(super) fn remove_equal(&mut self, sought: &Needle<'_>, first: usize, limit: usize) {
        let mut read = self.start;
        let mut write = self.start;
        let mut seen = 0;
        let end = self.end;
        while read < end {
            let mut rest = &self.buffer[read..end];
            let is_equal = take(&mut rest, End::Head).is_some_and(|other| sought.matches(other));
            let after = end - rest.len();
            seen += usize::from(is_equal);
            if is_equal && seen > first && seen - first <= limit {
                self.len -= 1;
            } else {
                if write < read {
                    self.buffer.copy_within(read..after, write);
                }
                write += after - read;
            }
            read = after;
        }
        self.end = write;
        if self.used_bytes() < self.buffer.len() / 2 {
            self.move_to(End::Tail, self.used_bytes());
        }
    }

    /// Overwrites element `within` if the new one has the same length. Returns whether it did.
    pub(super) fn overwrite(&mut self, within: usize, element: Element<'_>) -> bool {
        let from = self.start + self.offset(within);
        let old_end = self.end - skip(&self.buffer[from..self.end], End::Head).len();
        let is_same_length = old_end - from == encoded_bytes(element);
        if is_same_length {
            encode(&mut self.buffer[from..old_end], element);
        }
        is_same_length
    }

    /// The up to three nodes that result from replacing `cut` elements at `within`, each filled as
    /// far as allowed.
    pub(super) fn replaced(
        &self,
        within: usize,
        cut: usize,
        with: Option<Element<'_>>,
    ) -> Vec<Node> {
        let content = self.content();
        let head = &content[..self.offset(within)];
        let tail = &content[self.offset(within + cut)..];
        let head_len = within;
        let tail_len = self.len - within - cut;
        let mut new = vec![0; with.map_or(0, encoded_bytes)];
        if let Some(element) = with {
            encode(&mut new, element);
        }
        let new_len = usize::from(with.is_some());
        let nodes = if head.len() + new.len() + tail.len() <= NODE_BYTES {
            vec![Node::of_pieces(
                &[head, &new, tail],
                head_len + new_len + tail_len,
            )]
        } else if new.len() > ALONE_BYTES_MIN {
            vec![
                Node::of_pieces(&[head], head_len),
                Node::of_pieces(&[&new], new_len),
                Node::of_pieces(&[tail], tail_len),
            ]
        } else if head.len() <= tail.len() {
            vec![
                Node::of_pieces(&[head, &new], head_len + new_len),
                Node::of_pieces(&[tail], tail_len),
            ]
        } else {
            vec![
                Node::of_pieces(&[head], head_len),
                Node::of_pieces(&[&new, tail], new_len + tail_len),
            ]
        };
        nodes.into_iter().filter(|node| node.len > 0).collect()
    }

    /// Whether the two nodes are small enough to merge.
    pub(super) fn should_join(&self, next: &Node) -> bool {
        self.used_bytes() + next.used_bytes() <= NODE_BYTES / 2
    }

    /// Adds all of the next node's elements.
    pub(super) fn join(&mut self, next: &Node) {
        if self.buffer.len() - self.end < next.used_bytes() {
            let bytes = (self.used_bytes() + next.used_bytes()).next_power_of_two();
            self.move_to(End::Tail, bytes.max(BUFFER_BYTES_MIN));
        }
        self.buffer[self.end..self.end + next.used_bytes()].copy_from_slice(next.content());
        self.end += next.used_bytes();
        self.len += next.len;
    }

    /// Asserts that the node reads the same from both ends.
    ///
    /// # Panics
    /// If it does not.
    pub(super) fn check(&self) {
        assert!(self.start <= self.end && self.end <= self.buffer.len());
        assert!(
            self.buffer.len() <= NODE_BYTES || self.len == 1,
            "an oversized node holds exactly one element"
        );
        let forwards: Vec<Element<'_>> = Run(self.content()).collect();
        let mut rest = self.content();
        let mut backwards: Vec<Element<'_>> =
            std::iter::from_fn(|| take(&mut rest, End::Tail)).collect();
        backwards.reverse();
        assert_eq!(forwards, backwards);
        assert_eq!(forwards.len(), self.len);
    }
}

/// Encoded elements, first to last.
struct Run<'a>(&'a [u8]);

impl<'a> Iterator for Run<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        take(&mut self.0, End::Head)
    }
}
