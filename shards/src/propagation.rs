//! Rewrites commands for propagation to the WAL and replicas.
//!
//! A command that is random (`SPOP`), moves data between partitions (`LMOVE`) or could compute a
//! different result on a replica (`HINCRBYFLOAT`) records its effects as deterministic single-key
//! commands. These form one atomic group.

use wire::{Args, Span};

/// A reusable buffer of the commands to propagate in place of the last executed command.
pub struct Propagation {
    /// Whether a WAL or replica needs the rewrite. If not, nothing is recorded.
    is_enabled: bool,
    /// [`crate::Shard::changes`] after the rewritten command, which prevents attributing the
    /// rewrite to a later command.
    changes: u64,
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// End index in `spans` of each command.
    ends: Vec<usize>,
}

impl Default for Propagation {
    fn default() -> Propagation {
        Propagation {
            is_enabled: true,
            changes: 0,
            bytes: Vec::new(),
            spans: Vec::new(),
            ends: Vec::new(),
        }
    }
}

/// The buffer capacity retained between commands.
const RETAINED_BYTES_MAX: usize = 64 * 1024;

impl Propagation {
    /// The commands, in order. [`crate::command::changes::key_of`] returns the key of each.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = Args<'_>> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts
            .zip(&self.ends)
            .map(|(from, to)| Args::new(&self.bytes, &self.spans[from..*to]))
            .collect::<Vec<_>>()
            .into_iter()
    }

    #[inline(always)]
    pub(crate) fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    /// Whether it is the rewrite of the command after which the shard's change count was `changes`.
    #[inline(always)]
    pub(crate) fn is_of(&self, changes: u64) -> bool {
        self.changes == changes
    }

    pub(crate) fn record(&mut self, changes: u64, commands: &[&[&[u8]]]) {
        if !self.is_enabled {
            return;
        }
        self.changes = changes;
        self.clear();
        for command in commands {
            command.iter().for_each(|arg| self.push(arg));
            self.ends.push(self.spans.len());
        }
    }

    /// Records one command, with the argument at `index` replaced.
    pub(crate) fn record_replacing(
        &mut self,
        changes: u64,
        args: Args<'_>,
        index: usize,
        new: &[u8],
    ) {
        if !self.is_enabled {
            return;
        }
        self.changes = changes;
        self.clear();
        for (at, arg) in args.iter_from(0).enumerate() {
            self.push(if at == index { new } else { arg });
        }
        self.ends.push(self.spans.len());
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES_MAX);
        self.spans.clear();
        self.ends.clear();
    }

    #[inline]
    fn push(&mut self, arg: &[u8]) {
        self.spans.push(Span {
            start: self.bytes.len() as u32,
            len: arg.len() as u32,
        });
        self.bytes.extend_from_slice(arg);
    }
}
