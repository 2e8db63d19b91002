//! Large records whose allocation is shared with the I/O layer, so that their value is not copied
//! on its way in or out.
//!
//! A [`SharedBytes`] never covers a record's header, which the heap keeps writing. Before the heap
//! changes any other byte, it moves the record to a private copy, unless nothing else refers to the
//! allocation any more.

use super::{CLASS_DESCRIPTOR, DESCRIPTOR_BYTES, Descriptor, Handle, Heap, LARGE};
use crate::storage::record::HEADER_BYTES_MAX;
use std::mem::ManuallyDrop;
use std::ops::{Deref, Range};
use std::sync::Arc;
use wire::Span;

/// A request's value of this size is shared instead of copied.
pub const SHARED_BYTES_MIN: usize = 32 << 10;

/// The same for a reply, where sharing needs no further system call.
pub(crate) const SHARED_REPLY_BYTES_MIN: usize = 16 << 10;

/// The most that an adopted buffer may have besides the key before its value. No one is charged for
/// it.
const FRONT_BYTES_MAX: usize = 128;

/// An allocation of the global allocator, with the layout of a `Vec<u8>`.
#[derive(Debug)]
pub(super) struct Allocation {
    start: *mut u8,
    capacity: usize,
}

// SAFETY: it owns plain bytes. The module's rule keeps writes away from the ranges that other
// threads can read.
unsafe impl Send for Allocation {}
// SAFETY: as above.
unsafe impl Sync for Allocation {}

impl Drop for Allocation {
    fn drop(&mut self) {
        // SAFETY: these are the parts of a byte vector, or of an allocation with the same layout.
        drop(unsafe { Vec::from_raw_parts(self.start, 0, self.capacity) });
    }
}

/// Immutable bytes that stay valid whatever happens to the record that they belong to.
#[derive(Clone, Debug)]
pub struct SharedBytes {
    allocation: Arc<Allocation>,
    range: Range<usize>,
}

impl Deref for SharedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the range is initialized and within the allocation, and nothing writes to it
        // while this reference count is held.
        unsafe {
            std::slice::from_raw_parts(
                self.allocation.start.add(self.range.start),
                self.range.len(),
            )
        }
    }
}

/// The permission to turn a request's buffer into the record that the request stores; see
/// [`crate::Shard::offer_buffer`].
#[derive(Debug)]
pub struct BufferOffer {
    /// The key, directly followed by the value. The allocation has unused space for a header before
    /// them.
    key_and_value: SharedBytes,
    key_bytes: usize,
}

impl BufferOffer {
    /// Rearranges a request, whose first argument is its key, so that argument `value_index` need
    /// not move again. `spans` refer to `buffer`, and afterwards to the bytes returned. There is no
    /// offer if the record would waste much of the buffer.
    pub fn prepare(
        mut buffer: Vec<u8>,
        spans: &mut [Span],
        value_index: usize,
    ) -> (SharedBytes, Option<BufferOffer>) {
        let range = |span: Span| span.start as usize..span.start as usize + span.len as usize;
        let key = range(spans[1]);
        let value = range(spans[value_index]);
        let is_usable = (HEADER_BYTES_MAX..=FRONT_BYTES_MAX).contains(&(value.start - key.len()))
            && buffer.capacity() - value.end <= value.len() / 8;
        let from = if is_usable {
            value.start - key.len()
        } else {
            0
        };
        if is_usable {
            // The other arguments before the value make way for the header.
            for index in (0..value_index).filter(|index| *index != 1) {
                let old = range(spans[index]);
                spans[index].start = buffer.len() as u32;
                buffer.extend_from_within(old);
            }
            buffer.copy_within(key.clone(), from);
            spans[1].start = from as u32;
            spans.iter_mut().for_each(|span| span.start -= from as u32);
        }
        let mut buffer = ManuallyDrop::new(buffer);
        let allocation = Arc::new(Allocation {
            start: buffer.as_mut_ptr(),
            capacity: buffer.capacity(),
        });
        let key_and_value = is_usable.then(|| SharedBytes {
            allocation: allocation.clone(),
            range: from..value.end,
        });
        let offer = key_and_value.map(|key_and_value| BufferOffer {
            key_and_value,
            key_bytes: key.len(),
        });
        (
            SharedBytes {
                allocation,
                range: from..buffer.len(),
            },
            offer,
        )
    }

    /// Writes a key in front of a value that no record has any more. There is no offer if anything
    /// else refers to the allocation, or if the key and its header do not suit the space before it.
    pub(crate) fn with_key(
        value: &mut SharedBytes,
        key: &[u8],
        header_bytes: usize,
    ) -> Option<BufferOffer> {
        let key_start = value.range.start.checked_sub(key.len())?;
        let unused_bytes = key_start.checked_sub(header_bytes)?;
        let allocation = Arc::get_mut(&mut value.allocation)?;
        if unused_bytes > FRONT_BYTES_MAX {
            return None;
        }
        // SAFETY: these bytes are within the allocation, to which `value` has the only reference,
        // and outside its range.
        unsafe {
            let target = allocation.start.add(key_start);
            target.copy_from_nonoverlapping(key.as_ptr(), key.len());
        }
        let key_and_value = SharedBytes {
            allocation: value.allocation.clone(),
            range: key_start..value.range.end,
        };
        Some(BufferOffer {
            key_and_value,
            key_bytes: key.len(),
        })
    }

    /// Whether the buffer holds this key, and is where `value` lies.
    pub(crate) fn holds(&self, key: &[u8], value: &[u8]) -> bool {
        let (own_key, own_value) = self.key_and_value.split_at(self.key_bytes);
        std::ptr::eq(own_value, value) && own_key == key
    }
}

impl Heap {
    /// Makes an offered buffer a record with this header.
    pub(crate) fn adopt(&mut self, offer: BufferOffer, header: &[u8]) -> Handle {
        assert!(header.len() <= HEADER_BYTES_MAX);
        let SharedBytes { allocation, range } = offer.key_and_value;
        assert!(header.len() <= range.start);
        let body = allocation.start.wrapping_add(range.start - header.len());
        let capacity = allocation.capacity - range.start + header.len();
        // SAFETY: this space lies before every shared range, and this is the only offer for it.
        unsafe { body.copy_from_nonoverlapping(header.as_ptr(), header.len()) };
        let handle = Handle(self.take_slot(CLASS_DESCRIPTOR).0 | LARGE);
        self.set_descriptor(
            handle,
            Descriptor {
                body,
                capacity: capacity as u32,
                is_shared: true,
            },
        );
        self.shared.insert(body.addr(), allocation);
        self.bytes_large += capacity + DESCRIPTOR_BYTES;
        handle
    }

    /// Shares a range of a large record that lies after its header.
    pub(crate) fn share(&mut self, handle: Handle, range: Range<usize>) -> SharedBytes {
        let Descriptor { body, capacity, .. } = self.descriptor(handle);
        assert!(handle.is_large() && range.end <= capacity as usize);
        self.set_descriptor(
            handle,
            Descriptor {
                body,
                capacity,
                is_shared: true,
            },
        );
        let new = || {
            Arc::new(Allocation {
                start: body,
                capacity: capacity as usize,
            })
        };
        let allocation = self.shared.entry(body.addr()).or_insert_with(new).clone();
        let offset = body.addr() - allocation.start.addr();
        SharedBytes {
            allocation,
            range: offset + range.start..offset + range.end,
        }
    }

    /// Makes a shared record safe to write to.
    #[cold]
    pub(super) fn unshare(&mut self, handle: Handle) {
        let Descriptor { body, capacity, .. } = self.descriptor(handle);
        if self
            .shared
            .get_mut(&body.addr())
            .and_then(Arc::get_mut)
            .is_none()
        {
            self.copy_body(handle, capacity as usize);
        }
    }
}
