//! Parses a script's shebang line, such as `#!lua name=library flags=no-writes,allow-stale`.

/// The flags that a script declares, which let the server reject it before it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The script has a flag declaration, even an empty one. Otherwise it runs under the looser
    /// rules from before Redis 7.
    pub declared: bool,
    /// The script is read-only: it may run on replicas and through the `_RO` commands, and its
    /// writes are rejected.
    pub no_writes: bool,
    /// It may run when memory is full.
    pub allow_oom: bool,
    /// It may run on a replica that has lost its primary.
    pub allow_stale: bool,
    /// It must not run in cluster mode.
    pub no_cluster: bool,
    /// It may use keys of several slots.
    pub allow_cross_slot_keys: bool,
}

impl Flags {
    /// The flags declared by an `EVAL` script, or the defaults if its shebang is invalid.
    pub fn of(text: &[u8]) -> Flags {
        read(text).map_or_else(|_| Flags::default(), |(flags, _)| flags)
    }

    /// The names of the flags that are set, in the order in which Redis lists them.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let flags = [
            self.no_writes,
            self.allow_oom,
            self.allow_stale,
            self.no_cluster,
            self.allow_cross_slot_keys,
        ];
        NAMES
            .into_iter()
            .zip(flags)
            .filter_map(|(name, set)| set.then_some(name))
    }

    /// Sets the named flag. Returns `false` if the name is unknown.
    pub(crate) fn set(&mut self, name: &[u8]) -> bool {
        let flags = [
            &mut self.no_writes,
            &mut self.allow_oom,
            &mut self.allow_stale,
            &mut self.no_cluster,
            &mut self.allow_cross_slot_keys,
        ];
        match NAMES
            .into_iter()
            .zip(flags)
            .find(|(known, _)| known.as_bytes() == name)
        {
            Some((_, flag)) => {
                *flag = true;
                true
            }
            None => false,
        }
    }
}

const NAMES: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

/// A `#!` line.
pub(crate) struct Line<'a> {
    pub(crate) words: Vec<&'a [u8]>,
    /// The line's length without its newline, which stays in the source to preserve line numbers.
    pub(crate) bytes: usize,
}

/// The `#!` line of `text`, if it has one.
pub(crate) fn split(text: &[u8]) -> Option<Result<Line<'_>, String>> {
    text.starts_with(b"#!").then(|| {
        let bytes = text
            .iter()
            .position(|byte| *byte == b'\n')
            .ok_or_else(|| "ERR Invalid script shebang".to_string())?;
        let words = text[..bytes]
            .split(|byte| byte.is_ascii_whitespace())
            .filter(|word| !word.is_empty())
            .collect();
        Ok(Line { words, bytes })
    })
}

/// Returns an `EVAL` script's flags and the length of its shebang line.
pub(crate) fn read(text: &[u8]) -> Result<(Flags, usize), String> {
    let Some(split) = split(text) else {
        return Ok((Flags::default(), 0));
    };
    let Line { words, bytes } = split?;
    let lossy = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    if words[0] != b"#!lua" {
        return Err(format!(
            "ERR Unexpected engine in script shebang: {}",
            lossy(words[0])
        ));
    }
    let mut flags = Flags {
        declared: true,
        ..Flags::default()
    };
    for word in &words[1..] {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {}", lossy(word)));
        };
        for name in names
            .split(|byte| *byte == b',')
            .filter(|_| !names.is_empty())
        {
            if !flags.set(name) {
                return Err(format!(
                    "ERR Unexpected flag in script shebang: {}",
                    lossy(name)
                ));
            }
        }
    }
    Ok((flags, bytes))
}
