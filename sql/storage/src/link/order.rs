//! Sends requests of different threads in the order in which they have reserved their positions.
//!
//! A [predicted](crate::database::Guess) sequence value is right only if the requests with the
//! earlier values reach the engine first. A statement does no I/O between its reservation and its
//! request, so a request that is ready waits only for other threads to compute.

use super::Call;
use crate::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc::OwnedPermit;

#[derive(Clone, Default)]
pub(crate) struct SendOrder(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    /// The number of the first entry, which is always [`Entry::Reserved`].
    first: u64,
    entries: VecDeque<Entry>,
}

enum Entry {
    Reserved,
    Ready(OwnedPermit<Call>, Call),
    Released,
}

/// A position in the order. Later requests wait until it is used, released or dropped.
pub(crate) struct Reservation {
    order: SendOrder,
    number: u64,
}

impl SendOrder {
    pub(crate) fn reserve(&self) -> Reservation {
        let mut queue = lock(&self.0);
        let number = queue.first + queue.entries.len() as u64;
        queue.entries.push_back(Entry::Reserved);
        Reservation {
            order: self.clone(),
            number,
        }
    }
}

impl Reservation {
    /// Passes a call to its connection after the earlier ones, or at once if it is a repetition.
    pub(super) fn send(&self, permit: OwnedPermit<Call>, call: Call) {
        self.resolve(Entry::Ready(permit, call));
    }

    pub(super) fn release(&self) {
        self.resolve(Entry::Released);
    }

    fn resolve(&self, entry: Entry) {
        let queue = &mut *lock(&self.order.0);
        let index = self.number.checked_sub(queue.first);
        match index.map(|index| &mut queue.entries[index as usize]) {
            Some(own @ Entry::Reserved) => *own = entry,
            _ => return entry.send(),
        }
        let is_resolved = |entry: &mut Entry| !matches!(entry, Entry::Reserved);
        while let Some(entry) = queue.entries.pop_front_if(is_resolved) {
            queue.first += 1;
            entry.send();
        }
    }
}

impl Entry {
    fn send(self) {
        if let Entry::Ready(permit, call) = self {
            permit.send(call);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::{mpsc, oneshot};

    #[test]
    fn a_request_waits_for_the_earlier_reservations() {
        let order = SendOrder::default();
        let (calls, mut receiver) = mpsc::channel::<Call>(8);
        let send = |reservation: &Reservation, request: &'static str| {
            let permit = calls.clone().try_reserve_owned().unwrap();
            reservation.send(permit, (request.into(), oneshot::channel().0));
        };
        let mut sent = || Vec::from_iter(std::iter::from_fn(|| Some(receiver.try_recv().ok()?.0)));
        let [first, second, abandoned, last] = [(); 4].map(|()| order.reserve());

        send(&last, "last");
        send(&second, "second");
        drop(last);
        assert!(sent().is_empty());
        send(&first, "first");
        assert_eq!(sent(), ["first", "second"]);
        send(&first, "repeated");
        assert_eq!(sent(), ["repeated"]);
        drop(abandoned);
        assert_eq!(sent(), ["last"]);
    }
}
