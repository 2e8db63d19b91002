//! Rewrites commands for propagation to the WAL and replicas.
//!
//! A command that is random (`SPOP`), moves data between partitions (`LMOVE`) or could compute a different result on a replica
//! (`HINCRBYFLOAT`) records its effects as deterministic single-key commands. These form one atomic group.

use crate::command::{COMMANDS_BY_NUMBER, Resolved, keys_of, resolve};
use crate::shard::Shard;
use crate::wire::{Args, Span};

/// A reusable buffer of the commands to propagate in place of the last executed command.
pub struct Propagation {
    /// Whether a WAL or replica needs the rewrite. If not, nothing is recorded.
    is_heard: bool,
    /// [`Shard::changes`] after the rewritten command, which prevents attributing the rewrite to a later command.
    changes: u64,
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// End index in `spans` of each command.
    ends: Vec<usize>,
}

impl Default for Propagation {
    fn default() -> Propagation {
        Propagation { is_heard: true, changes: 0, bytes: Vec::new(), spans: Vec::new(), ends: Vec::new() }
    }
}

/// Bytes that stay allocated between two commands.
const BYTES_KEPT: usize = 64 * 1024;

impl Propagation {
    /// The commands, in order. [`key_of`] tells the key of each.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = Args<'_>> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(from, to)| Args::new(&self.bytes, &self.spans[from..*to])).collect::<Vec<_>>().into_iter()
    }
}

/// The one key of a command that was retold.
pub fn key_of(args: Args<'_>) -> &[u8] {
    let Resolved::Command(number) = resolve(args) else { unreachable!("what is retold is a command") };
    let key = keys_of(COMMANDS_BY_NUMBER[usize::from(number)], args).next();
    args.get(key.expect("what is retold has a key"))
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
        self.spans.push(Span { start: self.bytes.len() as u32, len: word.len() as u32 });
        self.bytes.extend_from_slice(word);
    }
}

impl Shard {
    /// Whether anybody will ask what the next commands come to: else nothing is written down. Somebody will, until told otherwise.
    #[inline]
    pub fn heed_retold(&mut self, is_heard: bool) {
        self.retold.is_heard = is_heard;
    }

    /// The command that is running has made its last change, and came to this: words of commands of one key each.
    pub(crate) fn retell(&mut self, commands: &[&[&[u8]]]) {
        if !self.retold.is_heard {
            return;
        }
        self.retold.changes = self.changes();
        self.retold.clear();
        for words in commands {
            words.iter().for_each(|word| self.retold.push(word));
            self.retold.ends.push(self.retold.spans.len());
        }
    }

    /// The same for a command that came to itself, but for the argument at `index`.
    pub(crate) fn retell_with(&mut self, args: Args<'_>, index: usize, word: &[u8]) {
        if !self.retold.is_heard {
            return;
        }
        self.retold.changes = self.changes();
        self.retold.clear();
        for (at, arg) in args.iter_from(0).enumerate() {
            self.retold.push(if at == index { word } else { arg });
        }
        self.retold.ends.push(self.retold.spans.len());
    }

    /// What the command that has just changed something came to, if it said so.
    #[inline]
    pub fn retold(&self) -> Option<&Propagation> {
        (self.retold.changes == self.changes()).then_some(&self.retold)
    }
}
