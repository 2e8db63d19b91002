//! The bounded queue of broadcast messages for one destination.

use crate::api::handle::QueueBudget;
use crate::runtime::Signal;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

#[derive(Default)]
pub(crate) struct BroadcastQueue {
    messages: RefCell<VecDeque<Rc<Vec<u8>>>>,
    budget: QueueBudget,
    queued: Signal,
}

impl BroadcastQueue {
    /// Returns false if the queue is full.
    pub(crate) fn push(&self, message: &Rc<Vec<u8>>) -> bool {
        let fits = self.budget.reserve(message);
        if fits {
            self.messages.borrow_mut().push_back(message.clone());
            self.queued.notify();
        }
        fits
    }

    /// Waits for a message, and takes messages until they add up to `bytes_min`.
    pub(crate) async fn next_batch(&self, bytes_min: usize) -> Vec<Rc<Vec<u8>>> {
        self.queued
            .wait_until(|| !self.messages.borrow().is_empty())
            .await;
        let mut messages = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_min {
            let Some(message) = self.messages.borrow_mut().pop_front() else {
                break;
            };
            self.budget.release(&message);
            bytes += message.len() + size_of::<Vec<u8>>();
            messages.push(message);
        }
        messages
    }
}
