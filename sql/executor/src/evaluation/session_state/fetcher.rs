//! The *fetcher*: the statement that is reading from a cursor or another suspended query. The side
//! effects of that query belong to the fetcher, and so to the session's transaction.

use std::sync::{Arc, Weak};

use crate::evaluation::{Context, Scope};
use crate::foundation::lock;

/// Makes a statement the fetcher until it is dropped.
pub(crate) struct Fetching {
    context: Arc<Context>,
    previous: Weak<Context>,
}

impl Scope {
    /// Returns `None` inside a suspended query, whose own fetcher stays in charge.
    pub(crate) fn begin_fetch(&self) -> Option<Fetching> {
        if self.interrupt.is_resumed {
            return None;
        }
        let context = self.context();
        let previous =
            std::mem::replace(&mut *lock(&self.session.fetcher), Arc::downgrade(&context));
        Some(Fetching { context, previous })
    }
}

impl Drop for Fetching {
    fn drop(&mut self) {
        *lock(&self.context.session().fetcher) = std::mem::take(&mut self.previous);
    }
}

impl Context {
    /// For a suspended query, the context in which its side effects take place.
    pub(crate) fn fetcher(&self) -> Option<Arc<Self>> {
        if self.is_suspendable() {
            lock(&self.session().fetcher).upgrade()
        } else {
            None
        }
    }
}
