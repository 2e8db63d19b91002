//! The eviction state of a key in an RDB file.

use super::encode_length;

/// Followed by the idle time in seconds, as a length.
pub(super) const OPCODE_IDLE: u8 = 248;
/// Followed by the LFU counter, as one byte.
pub(super) const OPCODE_FREQUENCY: u8 = 249;
/// A new key's LFU counter, high enough for the key to survive until its second access.
pub(crate) const COUNTER_START: u8 = 5;

/// A key's eviction state. A server without an LRU or LFU policy writes none.
///
/// Only the adaptive policy writes both fields. Its frequency is that of a new key plus the key's
/// use count, so a server with any policy finds what it needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyUsage {
    /// The time since the last access.
    pub idle_seconds: Option<u64>,
    /// Redis' logarithmic access counter.
    pub frequency: Option<u8>,
}

impl KeyUsage {
    /// The adaptive policy's use count, if the key has one.
    pub fn use_count(self) -> Option<u8> {
        let frequency = self.frequency.filter(|_| self.idle_seconds.is_some())?;
        Some(frequency.saturating_sub(COUNTER_START))
    }

    /// The options of `RESTORE` that set this state. Only Corewheel accepts `USES`.
    pub fn restore_options(self) -> Vec<String> {
        // `IDLETIME` and `FREQ` exclude each other.
        let recency_or_frequency = match (self.idle_seconds, self.frequency) {
            (Some(seconds), _) => Some(("IDLETIME", seconds.min(u32::MAX.into()))),
            (None, frequency) => frequency.map(|frequency| ("FREQ", frequency.into())),
        };
        let use_count = self.use_count().map(|uses| ("USES", uses.into()));
        let options = recency_or_frequency.into_iter().chain(use_count);
        options
            .flat_map(|(option, value)| [option.to_owned(), value.to_string()])
            .collect()
    }

    /// Appends the opcodes, which precede the key's type.
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        if let Some(seconds) = self.idle_seconds {
            out.push(OPCODE_IDLE);
            encode_length(seconds as usize, out);
        }
        if let Some(frequency) = self.frequency {
            out.extend_from_slice(&[OPCODE_FREQUENCY, frequency]);
        }
    }
}
