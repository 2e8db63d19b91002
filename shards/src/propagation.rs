//! Rewrites commands for propagation to the WAL and replicas.
//!
//! A command that is random (`SPOP`), moves data between partitions (`LMOVE`) or could compute a
//! different result on a replica (`HINCRBYFLOAT`) records its effects as deterministic single-key
//! commands. These form one atomic group.

use crate::command::{COMMANDS_BY_NUMBER, Resolved, keys_of, resolve};
use crate::shard::Shard;
use wire::{Args, Span};

/// A reusable buffer of the commands to propagate in place of the last executed command.
pub struct Propagation {
    /// Whether a WAL or replica needs the rewrite. If not, nothing is recorded.
    is_enabled: bool,
    /// [`Shard::changes`] after the rewritten command, which prevents attributing the rewrite to a
    /// later command.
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
const BYTES_KEPT: usize = 64 * 1024;

impl Propagation {
    /// The commands, in order. [`key_of`] returns the key of each.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = Args<'_>> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts
            .zip(&self.ends)
            .map(|(from, to)| Args::new(&self.bytes, &self.spans[from..*to]))
            .collect::<Vec<_>>()
            .into_iter()
    }
}

/// The single key of a rewritten command.
pub fn key_of(args: Args<'_>) -> &[u8] {
    let Resolved::Command(number) = resolve(args) else {
        unreachable!("a rewritten command is a known command")
    };
    let key = keys_of(COMMANDS_BY_NUMBER[usize::from(number)], args).next();
    args.get(key.expect("a rewritten command has a key"))
}

impl Propagation {
    fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(BYTES_KEPT);
        self.spans.clear();
        self.ends.clear();
    }

    #[inline]
    fn push(&mut self, word: &[u8]) {
        self.spans.push(Span {
            start: self.bytes.len() as u32,
            len: word.len() as u32,
        });
        self.bytes.extend_from_slice(word);
    }
}

impl Shard {
    /// Sets whether rewrites for propagation are recorded. They are by default.
    #[inline]
    pub fn heed_retold(&mut self, is_enabled: bool) {
        self.propagation.is_enabled = is_enabled;
    }

    /// Records the single-key commands to propagate in place of the running command. Call it after
    /// the command's last change.
    pub(crate) fn retell(&mut self, commands: &[&[&[u8]]]) {
        if !self.propagation.is_enabled {
            return;
        }
        self.propagation.changes = self.changes();
        self.propagation.clear();
        for command in commands {
            command.iter().for_each(|word| self.propagation.push(word));
            self.propagation.ends.push(self.propagation.spans.len());
        }
    }

    /// Like [`Shard::retell`], for a command that propagates as itself with the argument at `index`
    /// replaced.
    pub(crate) fn retell_with(&mut self, args: Args<'_>, index: usize, word: &[u8]) {
        if !self.propagation.is_enabled {
            return;
        }
        self.propagation.changes = self.changes();
        self.propagation.clear();
        for (at, arg) in args.iter_from(0).enumerate() {
            self.propagation.push(if at == index { word } else { arg });
        }
        self.propagation.ends.push(self.propagation.spans.len());
    }

    /// The rewrite of the command that just changed data, if it recorded one.
    #[inline]
    pub fn retold(&self) -> Option<&Propagation> {
        (self.propagation.changes == self.changes()).then_some(&self.propagation)
    }
}
