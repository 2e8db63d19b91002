//! An unbounded, lock-free single-producer single-consumer queue: a chain of [`rtrb`] rings.
//!
//! The last free slot of a ring is reserved for the link to the next one. A receiver that keeps up
//! therefore stays on one ring, and nothing is allocated. The first ring has only that slot, so a
//! queue that is never used is small.

use rtrb::{Consumer, Producer, RingBuffer};

/// The slots of each ring after the first.
const RING_SLOTS: usize = 8;

enum Slot<T> {
    Element(T),
    /// The rest of the queue, which is never empty.
    Link(Consumer<Slot<T>>),
}

/// The producer end.
pub(super) struct Sender<T>(Producer<Slot<T>>);

/// The consumer end.
pub(super) struct Receiver<T: Send>(Consumer<Slot<T>>);

pub(super) fn queue<T: Send>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = RingBuffer::new(1);
    (Sender(sender), Receiver(receiver))
}

impl<T: Send> Sender<T> {
    /// Enqueues an element. The receiver can see it immediately.
    #[inline]
    pub(super) fn send(&mut self, element: T) {
        // Only `slots` reads the receiver's cache line.
        if self.0.cached_slots() >= 2 || self.0.slots() >= 2 {
            put(&mut self.0, Slot::Element(element));
        } else {
            self.send_in_new_ring(element);
        }
    }

    #[cold]
    fn send_in_new_ring(&mut self, element: T) {
        let (mut sender, receiver) = RingBuffer::new(RING_SLOTS);
        // The element comes first, so that a queue that holds only a link is not empty.
        put(&mut sender, Slot::Element(element));
        put(&mut self.0, Slot::Link(receiver));
        self.0 = sender;
    }
}

#[inline]
fn put<T: Send>(ring: &mut Producer<T>, slot: T) {
    assert!(ring.push(slot).is_ok(), "the caller has seen a free slot");
}

impl<T: Send> Receiver<T> {
    /// Takes the oldest element.
    #[inline]
    pub(super) fn receive(&mut self) -> Option<T> {
        loop {
            match self.0.pop().ok()? {
                Slot::Element(element) => return Some(element),
                Slot::Link(next) => self.0 = next,
            }
        }
    }

    #[inline]
    pub(super) fn is_empty(&mut self) -> bool {
        self.0.is_empty()
    }
}

impl<T: Send> Drop for Receiver<T> {
    /// Each ring owns the next, so the default would recurse once per ring.
    fn drop(&mut self) {
        while self.receive().is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn any_backlog_arrives_in_order() {
        let (mut sender, mut receiver) = queue();
        for backlog in 0..4 * RING_SLOTS {
            (0..backlog).for_each(|value| sender.send(value));
            for value in 0..backlog {
                assert!(!receiver.is_empty());
                assert_eq!(receiver.receive(), Some(value));
            }
            assert!(receiver.is_empty() && receiver.receive().is_none());
        }
    }

    #[test]
    fn elements_cross_threads_in_order_and_none_is_lost() {
        const COUNT: u64 = if cfg!(miri) { 500 } else { 200_000 };
        let (mut sender, mut receiver) = queue();
        let producer = std::thread::spawn(move || (0..COUNT).for_each(|value| sender.send(value)));
        for expected in 0..COUNT {
            while receiver.is_empty() {
                std::thread::yield_now();
            }
            assert_eq!(receiver.receive(), Some(expected));
        }
        producer.join().expect("the producer does not panic");
    }

    #[test]
    fn a_long_queue_is_dropped_without_recursion() {
        let counted = Arc::new(());
        let (mut sender, receiver) = queue();
        (0..500_000).for_each(|_| sender.send(counted.clone()));
        drop(sender);
        drop(receiver);
        assert_eq!(Arc::strong_count(&counted), 1);
    }
}
