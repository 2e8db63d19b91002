//! Half-open ranges of keys in byte order.

/// The keys from `start` up to, but excluding, `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The lowest key.
    pub start: Vec<u8>,
    /// The exclusive upper bound, if there is one.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// Every key.
    pub const ALL: KeyRange = KeyRange {
        start: Vec::new(),
        end: None,
    };

    /// One key.
    pub fn key(key: &[u8]) -> KeyRange {
        KeyRange {
            start: key.to_vec(),
            end: Some([key, &[0]].concat()),
        }
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        let end = prefix
            .iter()
            .rposition(|byte| *byte != 0xff)
            .map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
        KeyRange {
            start: prefix.to_vec(),
            end,
        }
    }

    /// The part of the range above `key`, for paging.
    pub fn after(self, key: &[u8]) -> KeyRange {
        KeyRange {
            start: self.start.max([key, &[0]].concat()),
            end: self.end,
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        *key >= *self.start && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Whether no key can be in the range.
    pub fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }

    /// Whether a key can be in both ranges.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        let start = (&self.start).max(&other.start);
        self.contains(start) && other.contains(start)
    }

    /// The key, if the range holds exactly one.
    pub fn as_key(&self) -> Option<&[u8]> {
        self.end
            .as_deref()?
            .strip_suffix(&[0])
            .filter(|key| *key == self.start)
    }

    /// Whether a key in the range can begin with `prefix`.
    pub fn overlaps_prefix(&self, prefix: &[u8]) -> bool {
        self.start.starts_with(prefix) || self.contains(prefix)
    }

    /// The longest prefix that all keys in the range share.
    pub fn common_prefix(&self) -> &[u8] {
        let start = &self.start[..];
        let len = match self.end.as_deref() {
            None => 0,
            Some(end) => {
                let shared = start.iter().zip(end).take_while(|(a, b)| a == b).count();
                // `app/x..app0` lies within `app/`, because the end is excluded.
                if end.len() != shared + 1
                    || start.get(shared).and_then(|byte| byte.checked_add(1)) != Some(end[shared])
                {
                    return &start[..shared];
                }
                shared + 1
            }
        };
        &start[..len
            + start[len..]
                .iter()
                .take_while(|byte| **byte == 0xff)
                .count()]
    }
}
