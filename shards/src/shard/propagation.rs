//! Lets a handler choose the commands that are [propagated](crate::propagation) in its place.

use super::Shard;
use crate::propagation::Propagation;
use wire::Args;

impl Shard {
    /// Sets whether rewrites for propagation are recorded. They are by default.
    #[inline]
    pub fn record_propagation(&mut self, is_enabled: bool) {
        self.propagation.set_enabled(is_enabled);
    }

    /// Records the single-key commands to propagate in place of the running command. Call it after
    /// the command's last change.
    #[inline]
    pub(crate) fn propagate_as(&mut self, commands: &[&[&[u8]]]) {
        self.propagation.record(self.changes, commands);
    }

    /// Like [`Shard::propagate_as`], for a command that propagates as itself with the argument at
    /// `index` replaced.
    #[inline]
    pub(crate) fn propagate_replacing(&mut self, args: Args<'_>, index: usize, new: &[u8]) {
        self.propagation
            .record_replacing(self.changes, args, index, new);
    }

    /// The rewrite of the command that just changed data, if it recorded one.
    #[inline]
    pub fn propagation(&self) -> Option<&Propagation> {
        self.propagation
            .is_of(self.changes)
            .then_some(&self.propagation)
    }
}
