//! The logs of large requests and large replies, for `COMMANDLOG`. They are bounded like the slow
//! log.

use std::collections::VecDeque;

/// What a log measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    Request,
    Reply,
}

#[derive(Clone, Debug)]
pub struct LargeCommand {
    /// From the sequence of the slow log, whose entry for the same request has the same ID.
    pub id: u64,
    /// Unix time in milliseconds.
    pub at_ms: u64,
    pub bytes: usize,
    /// Shortened, and without secrets.
    pub args: Vec<Vec<u8>>,
    pub client_addr: String,
    pub client_name: String,
}

#[derive(Debug)]
struct Log {
    bytes_min: usize,
    entries_max: usize,
    /// The newest first.
    entries: VecDeque<LargeCommand>,
}

/// One core's two logs.
#[derive(Debug)]
pub struct LargeCommands {
    /// By [`Measure`].
    logs: [Log; 2],
    /// The lower of the two thresholds.
    bytes_min: usize,
}

impl Default for LargeCommands {
    fn default() -> LargeCommands {
        let disabled = || Log {
            bytes_min: usize::MAX,
            entries_max: 0,
            entries: VecDeque::new(),
        };
        LargeCommands {
            logs: [disabled(), disabled()],
            bytes_min: usize::MAX,
        }
    }
}

impl LargeCommands {
    /// A negative threshold disables the log.
    pub fn configure(&mut self, measure: Measure, bytes_min: i64, entries_max: usize) {
        let log = &mut self.logs[measure as usize];
        log.bytes_min = usize::try_from(bytes_min).unwrap_or(usize::MAX);
        log.entries_max = entries_max;
        log.entries.truncate(entries_max);
        let [requests, replies] = &self.logs;
        self.bytes_min = requests.bytes_min.min(replies.bytes_min);
    }

    /// A command whose request and reply together are smaller than this is in neither log.
    #[inline]
    pub fn bytes_min(&self) -> usize {
        self.bytes_min
    }

    pub(crate) fn is_large(&self, measure: Measure, bytes: usize) -> bool {
        bytes >= self.logs[measure as usize].bytes_min
    }

    pub(crate) fn push(&mut self, measure: Measure, entry: LargeCommand) {
        let log = &mut self.logs[measure as usize];
        log.entries.push_front(entry);
        log.entries.truncate(log.entries_max);
    }

    /// Names the client of the entries with this ID.
    pub fn set_client(&mut self, id: u64, addr: &str, name: &str) {
        for log in &mut self.logs {
            if let Some(entry) = log.entries.iter_mut().find(|entry| entry.id == id) {
                entry.client_addr = addr.to_owned();
                entry.client_name = name.to_owned();
            }
        }
    }

    /// The newest first.
    pub fn entries(&self, measure: Measure) -> impl ExactSizeIterator<Item = &LargeCommand> {
        self.logs[measure as usize].entries.iter()
    }

    pub fn clear(&mut self, measure: Measure) {
        self.logs[measure as usize].entries.clear();
    }
}
