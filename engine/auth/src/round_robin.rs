//! A queue in which senders take turns, so that one with a backlog delays each other one by at most
//! an item.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

pub(super) struct RoundRobin<K, T> {
    /// The senders that have items, in the order of their turns.
    order: VecDeque<K>,
    queues: HashMap<K, VecDeque<T>>,
}

impl<K: Copy + Eq + Hash, T> RoundRobin<K, T> {
    pub(super) fn new() -> RoundRobin<K, T> {
        RoundRobin {
            order: VecDeque::new(),
            queues: HashMap::new(),
        }
    }

    pub(super) fn push(&mut self, sender: K, item: T) {
        let queue = self.queues.entry(sender).or_default();
        if queue.is_empty() {
            self.order.push_back(sender);
        }
        queue.push_back(item);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let sender = self.order.pop_front()?;
        let queue = self
            .queues
            .get_mut(&sender)
            .expect("a sender with a turn has items");
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&sender);
        } else {
            self.order.push_back(sender);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_delays_another_sender_by_one_item() {
        let mut queue = RoundRobin::new();
        (0..4).for_each(|item| queue.push('a', item));
        assert_eq!(queue.pop(), Some(0));
        (10..12).for_each(|item| queue.push('b', item));
        assert_eq!(
            std::iter::from_fn(|| queue.pop()).collect::<Vec<_>>(),
            [1, 10, 2, 11, 3]
        );
        assert!(queue.queues.is_empty());
    }
}
