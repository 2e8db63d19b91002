//! Released methods of [`Shard`] and [`Command`] that our own code no longer uses.

use crate::command::Command;
use crate::propagation::Propagation;
use crate::shard::Shard;
use crate::storage::arena::Prefaulter;

impl Shard {
    /// The handle that prefaults the memory this shard will use next.
    pub fn ground(&self) -> Prefaulter {
        self.prefaulter()
    }

    /// Sets whether rewrites for propagation are recorded. They are by default.
    #[inline]
    pub fn heed_retold(&mut self, is_enabled: bool) {
        self.record_propagation(is_enabled);
    }

    /// The rewrite of the command that just changed data, if it recorded one.
    #[inline]
    pub fn retold(&self) -> Option<&Propagation> {
        self.propagation()
    }
}

impl Command {
    /// Sets the argument syntax and the summary.
    pub const fn says(self, syntax: &'static str, summary: &'static str) -> Command {
        self.docs(syntax, summary)
    }
}
