//! The cores' link to the thread that runs state machine commands over several stores.

use crate::request::{ReplyHandle, Request};
use netio::Wake;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// Starts a job without blocking. Dropping the result abandons the job.
pub type Submit = Box<dyn Fn(Job) -> Box<dyn Send> + Send + Sync>;

/// The program sets this before it starts the cores.
pub static COORDINATOR: OnceLock<Submit> = OnceLock::new();

/// Takes an encoded reply.
pub type Responder = Box<dyn FnOnce(Vec<u8>) + Send>;

/// An admitted request.
pub struct Job {
    pub request: Request,
    pub user: Vec<u8>,
    pub address: String,
    /// The number of the namespace's own stores.
    pub stores: u8,
    pub respond: Responder,
}

/// The replies for one core: at most one for each of its connections.
#[derive(Default)]
pub struct Replies {
    queue: Mutex<Vec<(ReplyHandle, Vec<u8>)>>,
    is_ready: AtomicBool,
}

impl Replies {
    pub fn responder(self: &Arc<Self>, handle: ReplyHandle, core: impl Wake) -> Responder {
        let replies = self.clone();
        Box::new(move |reply| {
            replies
                .queue
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push((handle, reply));
            replies.is_ready.store(true, SeqCst);
            core.wake();
        })
    }

    #[inline]
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(SeqCst)
    }

    pub fn take(&self) -> Vec<(ReplyHandle, Vec<u8>)> {
        self.is_ready.store(false, SeqCst);
        std::mem::take(&mut self.queue.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
