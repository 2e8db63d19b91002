//! A bounded, lock-free single-producer single-consumer queue.
//!
//! A full queue rejects the element. This is Lamport's ring buffer with cached indices, as in the
//! SPSC queues of folly and rigtorp. Each side reloads the other's index only when its cached copy
//! indicates full or empty, so the cores exchange one cache line per batch instead of one per
//! element.

use std::cell::UnsafeCell;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Creates a queue for `capacity` elements.
///
/// # Panics
/// If `capacity` is not a power of two.
pub fn queue<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    assert!(capacity.is_power_of_two());
    let slots = (0..capacity)
        .map(|_| UnsafeCell::new(MaybeUninit::uninit()))
        .collect();
    let ring = Arc::new(Ring {
        slots,
        head: CachePadded(AtomicUsize::new(0)),
        tail: CachePadded(AtomicUsize::new(0)),
    });
    (
        Sender {
            ring: ring.clone(),
            tail: 0,
            head_seen: 0,
        },
        Receiver {
            ring,
            head: 0,
            tail_seen: 0,
        },
    )
}

/// Keeps an index alone on its cache line (two lines: the prefetcher fetches pairs).
#[repr(align(128))]
struct CachePadded(AtomicUsize);

struct Ring<T> {
    slots: Box<[UnsafeCell<MaybeUninit<T>>]>,
    /// The next index to read. Written only by the receiver. Its low bits select the slot.
    head: CachePadded,
    /// The next index to write. Written only by the sender.
    tail: CachePadded,
}

// SAFETY: a slot is touched by the sender only while it lies outside head..tail and by the receiver
// only while inside; the release store of an index and the acquire load of it on the other side
// order those accesses. `T: Send` lets the element itself cross.
unsafe impl<T: Send> Sync for Ring<T> {}
// SAFETY: as above; the ring owns its elements.
unsafe impl<T: Send> Send for Ring<T> {}

impl<T> Ring<T> {
    fn slot(&self, index: usize) -> *mut MaybeUninit<T> {
        self.slots[index & (self.slots.len() - 1)].get()
    }
}

impl<T> Drop for Ring<T> {
    fn drop(&mut self) {
        for index in *self.head.0.get_mut()..*self.tail.0.get_mut() {
            // SAFETY: both ends are dropped, and the slots in head..tail are initialized and
            // unread.
            unsafe { (*self.slot(index)).assume_init_drop() };
        }
    }
}

/// The producer end.
pub struct Sender<T> {
    ring: Arc<Ring<T>>,
    /// A copy of the ring's `tail`.
    tail: usize,
    /// The ring's `head` when it was last read. It may be behind, which only hides free slots.
    head_seen: usize,
}

impl<T: Send> Sender<T> {
    /// Enqueues an element, or returns it if the queue is full. The receiver can see it
    /// immediately.
    pub fn send(&mut self, element: T) -> Result<(), T> {
        if self.is_full() {
            return Err(element);
        }
        // SAFETY: the queue is not full, so this slot is outside head..tail and belongs to the
        // sender.
        unsafe { (*self.ring.slot(self.tail)).write(element) };
        self.tail = self.tail.wrapping_add(1);
        self.ring.tail.0.store(self.tail, Ordering::Release);
        Ok(())
    }

    /// Whether the next [`Sender::send`] would be refused.
    pub fn is_full(&mut self) -> bool {
        !self.has_free_slots(1)
    }

    /// Whether the next `count` elements would be accepted.
    #[inline]
    pub(super) fn has_free_slots(&mut self, count: usize) -> bool {
        let capacity = self.ring.slots.len();
        if self.tail.wrapping_sub(self.head_seen) + count > capacity {
            self.head_seen = self.ring.head.0.load(Ordering::Acquire);
        }
        self.tail.wrapping_sub(self.head_seen) + count <= capacity
    }
}

/// The consumer end.
pub struct Receiver<T> {
    ring: Arc<Ring<T>>,
    /// A copy of the ring's `head`.
    head: usize,
    /// The ring's `tail` when it was last read. It may be behind, which only hides elements.
    tail_seen: usize,
}

impl<T: Send> Receiver<T> {
    /// Takes the oldest element.
    pub fn receive(&mut self) -> Option<T> {
        if self.is_empty() {
            return None;
        }
        // SAFETY: the queue is not empty, so this slot is inside head..tail and initialized. It is
        // read only once, because the store below returns it to the sender.
        let element = unsafe { (*self.ring.slot(self.head)).assume_init_read() };
        self.head = self.head.wrapping_add(1);
        self.ring.head.0.store(self.head, Ordering::Release);
        Some(element)
    }

    /// Whether the queue is empty.
    pub fn is_empty(&mut self) -> bool {
        if self.head == self.tail_seen {
            self.tail_seen = self.ring.tail.0.load(Ordering::Acquire);
        }
        self.head == self.tail_seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_returns_the_element() {
        let (mut sender, mut receiver) = queue(2);
        assert_eq!(sender.send(1), Ok(()));
        assert_eq!(sender.send(2), Ok(()));
        assert_eq!(sender.send(3), Err(3));
        assert_eq!(receiver.receive(), Some(1));
        assert_eq!(sender.send(3), Ok(()));
        assert_eq!(
            [receiver.receive(), receiver.receive(), receiver.receive()],
            [Some(2), Some(3), None]
        );
    }

    #[test]
    fn elements_cross_threads_in_order_and_none_is_lost() {
        const COUNT: u64 = if cfg!(miri) { 500 } else { 200_000 };
        let (mut sender, mut receiver) = queue(8);
        let producer = std::thread::spawn(move || {
            for value in 0..COUNT {
                let mut element = Box::new(value);
                while let Err(back) = sender.send(element) {
                    element = back;
                    std::thread::yield_now();
                }
            }
        });
        for expected in 0..COUNT {
            let value = loop {
                match receiver.receive() {
                    Some(value) => break value,
                    None => std::thread::yield_now(),
                }
            };
            assert_eq!(*value, expected);
        }
        assert!(receiver.receive().is_none());
        producer.join().expect("the producer does not panic");
    }

    #[test]
    fn unread_elements_are_dropped_with_the_queue() {
        let counted = Arc::new(());
        let (mut sender, receiver) = queue(4);
        for _ in 0..3 {
            sender
                .send(counted.clone())
                .expect("the queue has capacity");
        }
        drop(receiver);
        drop(sender);
        assert_eq!(Arc::strong_count(&counted), 1);
    }
}
