//! The types that describe a command in the command table.
//!
//! Everything here is `const`. A command is declared once, checked by the compiler and the table's
//! tests, and read by routing, limits, ACL categories, `COMMAND` and completion.

use super::Call;
use super::blocking::{Limit, Patience};
use super::properties::Properties;
use crate::shard::{Kind, Shard};
use std::ops::BitOr;

/// One command, or one subcommand.
#[derive(Clone, Copy)]
pub struct Command {
    /// The lowercase name. For a subcommand, excludes the container's name.
    pub name: &'static str,
    /// The lowercase name. For a subcommand, includes the container's name: `client|list`.
    pub full_name: &'static str,
    /// The number of arguments, including the command and subcommand names. A negative arity is a
    /// minimum.
    pub arity: i16,
    /// Command flags.
    pub flags: Flags,
    /// The positions of its keys.
    pub keys: Keys,
    /// The key specifications that `COMMAND INFO` reports: one per kind of access, in order.
    pub key_specs: [Option<KeySpec>; KEY_SPECS_MAX],
    /// The argument index of the first collection element that the command looks up, assuming that
    /// no option precedes it, or 0 if there is none. It is only a prefetch hint for batches, so a
    /// wrong guess affects only speed.
    pub element: u8,
    /// How it runs when its keys are on several shards.
    pub spread: Spread,
    /// Where it runs.
    pub handler: Handler,
    /// Its blocking behavior, if it can block.
    pub patience: Option<Patience>,
    /// ACL categories in addition to those derived from the flags; see [`Command::categories`].
    pub categories_own: Categories,
    /// Command tips for clients, as Redis documents them: `request_policy:all_shards`,
    /// `nondeterministic_output`.
    pub tips: &'static [&'static str],
    /// A one-sentence description, not copied from Redis.
    pub summary: &'static str,
    /// Its time complexity.
    pub complexity: &'static str,
    /// The Redis version whose behavior it implements.
    pub since: &'static str,
    /// The group in `COMMAND DOCS`: `string`, `list`, `generic`, `connection`, `server`, `bitmap`,
    /// `cluster`, `pubsub`.
    pub group: &'static str,
    /// Its human-readable argument syntax, in the grammar of [`super::syntax`]:
    /// `key value [NX | XX] [GET]`.
    pub syntax: &'static str,
    /// What other subsystems need to know of it.
    pub properties: Properties,
    /// Subcommands, empty for most.
    pub subcommands: &'static [Command],
}

/// The maximum number of key specifications. `SORT` has the most: its source, its pattern lookups
/// and its destination.
pub const KEY_SPECS_MAX: usize = 3;

impl Command {
    /// A command without flags, keys or documentation; the builder methods add them. A subcommand
    /// is named `container|name`.
    pub const fn new(full_name: &'static str, arity: i16, handler: Handler) -> Command {
        Command {
            name: after_bar(full_name),
            full_name,
            arity,
            flags: Flags(0),
            keys: Keys::None,
            key_specs: [None; KEY_SPECS_MAX],
            element: 0,
            spread: Spread::Single,
            handler,
            patience: None,
            categories_own: Categories(0),
            tips: &[],
            summary: "",
            complexity: "",
            since: "",
            group: "",
            syntax: "",
            properties: Properties::DEFAULT,
            subcommands: &[],
        }
    }

    /// Sets the group, the version that introduced the command, and its complexity.
    pub const fn about(
        self,
        group: &'static str,
        since: &'static str,
        complexity: &'static str,
    ) -> Command {
        Command {
            group,
            since,
            complexity,
            ..self
        }
    }

    /// Sets the flags.
    pub const fn flags(self, flags: &[Flags]) -> Command {
        let mut all = Flags(0);
        let mut index = 0;
        while index < flags.len() {
            all = all.and(flags[index]);
            index += 1;
        }
        Command { flags: all, ..self }
    }

    /// Sets the ACL categories that are not derived from the flags.
    pub const fn categories(self, categories: &[Category]) -> Command {
        Command {
            categories_own: Categories::of(categories),
            ..self
        }
    }

    /// Adds one key, at argument `first`.
    pub const fn key(self, first: i8, access: &[KeyAccess]) -> Command {
        self.keys(first, 0, 1, access)
    }

    /// Adds a key at every `step`-th argument, starting at `first`. `last` is relative to `first`,
    /// or to the end if negative.
    pub const fn keys(self, first: i8, last: i8, step: i8, access: &[KeyAccess]) -> Command {
        let mut command = self;
        let mut count = 0;
        while command.key_specs[count].is_some() {
            count += 1;
        }
        command.key_specs[count] = Some(KeySpec {
            first,
            last,
            step,
            is_counted: false,
            is_half: false,
            keyword: None,
            access: KeyAccesses::of(access),
        });
        let last = if last < 0 { last } else { first + last };
        // Consecutive specifications merge into one range: `COPY source destination`.
        command.keys = match command.keys {
            Keys::Range { first, .. } => Keys::Range { first, last, step },
            _ => Keys::Range { first, last, step },
        };
        command
    }

    /// Declares that the command looks up collection elements by value, starting at argument
    /// `index`.
    pub const fn element(self, index: u8) -> Command {
        assert!(
            (index as u16) < self.arity.unsigned_abs(),
            "the element must be a required argument"
        );
        Command {
            element: index,
            ..self
        }
    }

    /// Adds the keys that follow a `numkeys` argument at index `count`. Call this after
    /// [`Command::flags`], because it adds a flag, and after declaring any fixed key, such as the
    /// destination of `ZUNIONSTORE`.
    pub const fn counted(self, count: i8, access: &[KeyAccess]) -> Command {
        self.counted_each(count, 1, access)
    }

    /// Like [`Command::counted`], where each key is followed by a value.
    pub const fn counted_pairs(self, count: i8, access: &[KeyAccess]) -> Command {
        self.counted_each(count, 2, access)
    }

    const fn counted_each(self, count: i8, step: i8, access: &[KeyAccess]) -> Command {
        let stored = self.keys;
        let mut command = self.keys(count, 0, step, access);
        let mut index = command.key_specs.len();
        while command.key_specs[index - 1].is_none() {
            index -= 1;
        }
        if let Some(spec) = &mut command.key_specs[index - 1] {
            spec.is_counted = true;
        }
        command.flags = command.flags.and(Flags::MOVABLE_KEYS);
        command.keys = match stored {
            Keys::Range { first, .. } => Keys::StoredCounted {
                stored: first,
                count,
            },
            _ => Keys::Counted { count, step },
        };
        command
    }

    /// Adds the keys in the first half of the arguments after `STREAMS`. Call this after
    /// [`Command::flags`], because it adds a flag.
    pub const fn streams(self, from: i8, access: &[KeyAccess]) -> Command {
        let mut command = self.keys(from, -1, 1, access);
        if let Some(spec) = &mut command.key_specs[0] {
            spec.keyword = Some("STREAMS");
            spec.is_half = true;
        }
        command.flags = command.flags.and(Flags::MOVABLE_KEYS);
        command.keys = Keys::Streams;
        command
    }

    /// Adds an optional key that follows one of the keywords in `words`, searched from argument
    /// `from`. The command must have exactly one other key. `passed` lists the options to skip and
    /// how many values each takes, because a value may look like a keyword.
    pub const fn announced(
        self,
        words: &'static [&'static str],
        passed: &'static [(&'static str, u8)],
        from: i8,
        access: &[KeyAccess],
    ) -> Command {
        let stored = self.keys;
        let mut command = self;
        let mut index = 0;
        while index < words.len() {
            command = command.keys(from, 0, 1, access);
            if let Some(spec) = &mut command.key_specs[index + 1] {
                spec.keyword = Some(words[index]);
            }
            index += 1;
        }
        command.keys = match stored {
            Keys::Range { first, .. } => Keys::Announced {
                first,
                words,
                passed,
                from,
            },
            _ => panic!("declare a fixed key before a keyword key"),
        };
        command
    }

    /// If the command's single key is the empty string, its keys are instead all arguments after
    /// the keyword `word`, searched from argument `from`. `passed` lists the options to skip and
    /// how many values each takes, because a value may look like the keyword.
    pub const fn listed(
        self,
        word: &'static str,
        passed: &'static [(&'static str, u8)],
        from: i8,
        access: &[KeyAccess],
    ) -> Command {
        let Keys::Range { first, .. } = self.keys else {
            panic!("declare a fixed key before a key list")
        };
        // Searched from the end, as Redis does.
        let mut command = self.keys(-2, -1, 1, access);
        if let Some(spec) = &mut command.key_specs[1] {
            spec.keyword = Some(word);
        }
        command.flags = command.flags.and(Flags::MOVABLE_KEYS);
        command.keys = Keys::Listed {
            first,
            word,
            passed,
            from,
        };
        command
    }

    /// Makes the command block until a key holds a value of type `kind`. `limit` locates the
    /// timeout argument.
    pub const fn waits(self, kind: Kind, limit: Limit) -> Command {
        Command {
            patience: Some(Patience {
                kind,
                limit,
                minds_removal: false,
            }),
            flags: self.flags.and(Flags::BLOCKING),
            ..self
        }
    }

    /// Makes deletion of the key unblock a blocked client.
    pub const fn minds_removal(self) -> Command {
        match self.patience {
            Some(patience) => Command {
                patience: Some(Patience {
                    minds_removal: true,
                    ..patience
                }),
                ..self
            },
            None => panic!("the command must be blocking"),
        }
    }

    /// Sets how the command runs when its keys are on several shards.
    pub const fn spread(self, spread: Spread) -> Command {
        Command { spread, ..self }
    }

    /// Sets the command tips.
    pub const fn tips(self, tips: &'static [&'static str]) -> Command {
        Command { tips, ..self }
    }

    /// Sets the subcommands.
    pub const fn subcommands(self, subcommands: &'static [Command]) -> Command {
        Command {
            subcommands,
            ..self
        }
    }

    /// Sets the argument syntax and the summary.
    pub const fn docs(self, syntax: &'static str, summary: &'static str) -> Command {
        Command {
            syntax,
            summary,
            ..self
        }
    }

    /// Whether `args_len` arguments satisfy the arity.
    #[inline]
    pub const fn takes(&self, args_len: usize) -> bool {
        if self.arity >= 0 {
            args_len == self.arity as usize
        } else {
            args_len >= self.arity.unsigned_abs() as usize
        }
    }

    /// All ACL categories of the command: the declared ones and those that Redis derives from the
    /// flags.
    pub const fn categories_all(&self) -> Categories {
        let mut all = self.categories_own;
        if self.flags.has(Flags::WRITE) {
            all = all.with(Category::Write);
        }
        // Read-only scripts are not in `@read`, just as other scripts are not in `@write`.
        if self.flags.has(Flags::READONLY) && !all.has(Category::Scripting) {
            all = all.with(Category::Read);
        }
        if self.flags.has(Flags::ADMIN) {
            all = all.with(Category::Admin).with(Category::Dangerous);
        }
        if self.flags.has(Flags::PUBSUB) {
            all = all.with(Category::Pubsub);
        }
        if self.flags.has(Flags::BLOCKING) {
            all = all.with(Category::Blocking);
        }
        all.with(if self.flags.has(Flags::FAST) {
            Category::Fast
        } else {
            Category::Slow
        })
    }
}

const fn after_bar(full_name: &'static str) -> &'static str {
    let bytes = full_name.as_bytes();
    let mut index = 0;
    while index < bytes.len() {
        if bytes[index] == b'|' {
            return full_name.split_at(index + 1).1;
        }
        index += 1;
    }
    full_name
}

/// Where a command runs.
#[derive(Clone, Copy)]
pub enum Handler {
    /// On the shard that owns its keys.
    Shard(fn(&mut Shard, &mut Call<'_, '_>)),
    /// On the worker that received it, which has access to connections, configuration and the other
    /// workers.
    Engine,
    /// Nowhere: the command only contains subcommands.
    Container,
}

/// The positions of a command's keys among its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// No keys.
    None,
    /// Every `step`-th argument from `first` to `last`. A negative `last` counts from the end.
    Range {
        /// Index of the first key; the name is 0.
        first: i8,
        /// Index of the last key.
        last: i8,
        /// Distance between two keys.
        step: i8,
    },
    /// The argument at `count` gives the number of keys that follow it, `step` arguments apart.
    Counted {
        /// Index of the count.
        count: i8,
        /// Distance between two keys.
        step: i8,
    },
    /// One fixed key, and optionally the key after the last occurrence of one of several keywords.
    Announced {
        /// Index of the fixed key.
        first: i8,
        /// The keywords, which are case-insensitive.
        words: &'static [&'static str],
        /// The options to skip, each with the number of values it takes.
        passed: &'static [(&'static str, u8)],
        /// Index at which the keyword search starts.
        from: i8,
    },
    /// One fixed key or, if that is the empty string, all arguments after a keyword.
    Listed {
        /// Index of the fixed key.
        first: i8,
        /// The keyword, which is case-insensitive.
        word: &'static str,
        /// The options to skip, each with the number of values it takes.
        passed: &'static [(&'static str, u8)],
        /// Index at which the keyword search starts.
        from: i8,
    },
    /// The first half of the arguments after `STREAMS`, for `XREAD` and `XREADGROUP`.
    Streams,
    /// One fixed key, and the keys that follow a `numkeys` argument at `count`.
    StoredCounted {
        /// Index of the fixed key.
        stored: i8,
        /// Index of the count.
        count: i8,
    },
}

/// Keys that are accessed in the same way, as `COMMAND INFO` describes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    /// Index of the first key.
    pub first: i8,
    /// The last key, counted from the first, or from the end if negative.
    pub last: i8,
    /// Distance between two keys.
    pub step: i8,
    /// Whether `first` is the index of a `numkeys` argument instead of a key.
    pub is_counted: bool,
    /// Whether only the first half of the range consists of keys.
    pub is_half: bool,
    /// The keyword that precedes the keys. If set, `first` is where the search for it starts.
    pub keyword: Option<&'static str>,
    /// How the keys are accessed.
    pub access: KeyAccesses,
}

/// A key specification flag, which describes how a key is accessed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    /// The value is read and neither changed nor removed.
    RO,
    /// The value is read and written.
    RW,
    /// The value is written without being read.
    OW,
    /// The key is removed without being read.
    RM,
    /// User data is returned, copied or acted on.
    Access,
    /// User data may be modified.
    Update,
    /// Data may be added, but not modified or removed.
    Insert,
    /// Data may be removed.
    Delete,
    /// The argument is not a key, but is routed like one.
    NotKey,
    /// The specification may not cover all keys.
    Incomplete,
    /// The flags depend on the arguments.
    VariableFlags,
}

impl KeyAccess {
    /// All flags, in Redis's order.
    pub const ALL: [KeyAccess; 11] = {
        use KeyAccess::*;
        [
            RO,
            RW,
            OW,
            RM,
            Access,
            Update,
            Insert,
            Delete,
            NotKey,
            Incomplete,
            VariableFlags,
        ]
    };

    /// The name that Redis uses.
    pub const fn name(self) -> &'static str {
        match self {
            KeyAccess::RO => "RO",
            KeyAccess::RW => "RW",
            KeyAccess::OW => "OW",
            KeyAccess::RM => "RM",
            KeyAccess::Access => "access",
            KeyAccess::Update => "update",
            KeyAccess::Insert => "insert",
            KeyAccess::Delete => "delete",
            KeyAccess::NotKey => "not_key",
            KeyAccess::Incomplete => "incomplete",
            KeyAccess::VariableFlags => "variable_flags",
        }
    }
}

/// A set of [`KeyAccess`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyAccesses(u16);

impl KeyAccesses {
    /// The set of the given flags.
    pub const fn of(accesses: &[KeyAccess]) -> KeyAccesses {
        let mut bits = 0;
        let mut index = 0;
        while index < accesses.len() {
            bits |= 1 << accesses[index] as u16;
            index += 1;
        }
        KeyAccesses(bits)
    }

    /// Whether the set contains `access`.
    pub const fn has(self, access: KeyAccess) -> bool {
        self.0 & (1 << access as u16) != 0
    }

    /// Iterates over the set in Redis's order.
    pub fn iter(self) -> impl Iterator<Item = KeyAccess> + Clone {
        KeyAccess::ALL
            .into_iter()
            .filter(move |access| self.has(*access))
    }
}

/// How a command runs when its keys are on several shards. All its keys stay locked while it runs,
/// so it is atomic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// The command has at most one key.
    Single,
    /// Each shard runs its own keys, and the integer replies are summed (`DEL`, `EXISTS`).
    Sum,
    /// Each shard runs its own keys, and the reply elements are merged in request order (`MGET`).
    Gather,
    /// Each shard reads its own keys, and the non-empty results are merged in request order, each
    /// with its key (`XREAD`).
    Read,
    /// Each shard runs its own keys and replies `OK` (`MSET`).
    Each,
    /// The records are sent to one shard, which runs the command and sends the changed records back
    /// (`RENAME`, `BITOP`).
    Borrow,
    /// The shard of the first existing key runs the command and treats other shards' keys as
    /// missing (`LMPOP`).
    First,
    /// One shard pops an element and the other pushes it (`LMOVE`).
    Move,
    /// Every shard runs the command, regardless of its arguments, and the engine merges the replies
    /// (`DBSIZE`, `KEYS`, `FLUSHALL`). Writes lock every shard while they run.
    Everywhere,
}

/// An ACL category: a named set of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    Keyspace,
    Read,
    Write,
    Set,
    Sortedset,
    List,
    Hash,
    String,
    Bitmap,
    Hyperloglog,
    Geo,
    Stream,
    Pubsub,
    Admin,
    Fast,
    Slow,
    Blocking,
    Dangerous,
    Connection,
    Transaction,
    Scripting,
    Json,
    Bloom,
}

impl Category {
    /// All categories, in Redis's order.
    pub const ALL: [Category; 23] = {
        use Category::*;
        [
            Keyspace,
            Read,
            Write,
            Set,
            Sortedset,
            List,
            Hash,
            String,
            Bitmap,
            Hyperloglog,
            Geo,
            Stream,
            Pubsub,
            Admin,
            Fast,
            Slow,
            Blocking,
            Dangerous,
            Connection,
            Transaction,
            Scripting,
            Json,
            Bloom,
        ]
    };

    /// The name without the leading `@`.
    pub const fn name(self) -> &'static str {
        match self {
            Category::Keyspace => "keyspace",
            Category::Read => "read",
            Category::Write => "write",
            Category::Set => "set",
            Category::Sortedset => "sortedset",
            Category::List => "list",
            Category::Hash => "hash",
            Category::String => "string",
            Category::Bitmap => "bitmap",
            Category::Hyperloglog => "hyperloglog",
            Category::Geo => "geo",
            Category::Stream => "stream",
            Category::Pubsub => "pubsub",
            Category::Admin => "admin",
            Category::Fast => "fast",
            Category::Slow => "slow",
            Category::Blocking => "blocking",
            Category::Dangerous => "dangerous",
            Category::Connection => "connection",
            Category::Transaction => "transaction",
            Category::Scripting => "scripting",
            Category::Json => "json",
            Category::Bloom => "bloom",
        }
    }

    /// Looks up a category by name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Category> {
        Category::ALL
            .into_iter()
            .find(|category| category.name().as_bytes().eq_ignore_ascii_case(name))
    }
}

/// A set of [`Category`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Categories(u32);

impl Categories {
    /// The set of the given categories.
    pub const fn of(categories: &[Category]) -> Categories {
        let mut all = Categories(0);
        let mut index = 0;
        while index < categories.len() {
            all = all.with(categories[index]);
            index += 1;
        }
        all
    }

    /// This set with `category` added.
    pub const fn with(self, category: Category) -> Categories {
        Categories(self.0 | 1 << category as u32)
    }

    /// Whether the set contains `category`.
    pub const fn has(self, category: Category) -> bool {
        self.0 & (1 << category as u32) != 0
    }

    /// Iterates over the set in Redis's order.
    pub fn iter(self) -> impl Iterator<Item = Category> + Clone {
        Category::ALL
            .into_iter()
            .filter(move |category| self.has(*category))
    }
}

/// A bit set of command flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u32);

impl Flags {
    /// Modifies data. Rejected where writes are not allowed.
    pub const WRITE: Flags = Flags(1 << 0);
    /// Only reads.
    pub const READONLY: Flags = Flags(1 << 1);
    /// May allocate. Rejected when memory is exhausted.
    pub const DENYOOM: Flags = Flags(1 << 2);
    /// An administrative command.
    pub const ADMIN: Flags = Flags(1 << 3);
    /// Part of publish/subscribe.
    pub const PUBSUB: Flags = Flags(1 << 4);
    /// Not allowed inside scripts.
    pub const NOSCRIPT: Flags = Flags(1 << 5);
    /// May block the client.
    pub const BLOCKING: Flags = Flags(1 << 6);
    /// Allowed while data is being loaded.
    pub const LOADING: Flags = Flags(1 << 7);
    /// Allowed on a replica that is disconnected from its primary.
    pub const STALE: Flags = Flags(1 << 8);
    /// Hidden from `MONITOR`, because it may contain secrets.
    pub const SKIP_MONITOR: Flags = Flags(1 << 9);
    /// Not recorded in the slow log.
    pub const SKIP_SLOWLOG: Flags = Flags(1 << 10);
    /// Allowed on a slot that is being imported.
    pub const ASKING: Flags = Flags(1 << 11);
    /// Constant or logarithmic cost.
    pub const FAST: Flags = Flags(1 << 12);
    /// Allowed before authentication.
    pub const NO_AUTH: Flags = Flags(1 << 13);
    /// Not a write itself, but may cause one.
    pub const MAY_REPLICATE: Flags = Flags(1 << 14);
    /// Accepts keys but requires none.
    pub const NO_MANDATORY_KEYS: Flags = Flags(1 << 15);
    /// Has keys whose positions depend on the arguments.
    pub const MOVABLE_KEYS: Flags = Flags(1 << 16);
    /// Allowed while a script is over its time limit.
    pub const ALLOW_BUSY: Flags = Flags(1 << 17);
    /// Rejected while a replica loads its primary's data asynchronously.
    pub const NO_ASYNC_LOADING: Flags = Flags(1 << 18);
    /// Not allowed inside a transaction.
    pub const NO_MULTI: Flags = Flags(1 << 19);
    /// Touches keys that no argument names.
    pub const TOUCHES_ARBITRARY_KEYS: Flags = Flags(1 << 20);
    /// Running it again would give another result, so the WAL gets the records that it leaves.
    pub const LOGS_RECORDS: Flags = Flags(1 << 27);
    /// Runs when memory is exhausted although it may allocate, so it draws on a reserve.
    pub const MAY_GROW: Flags = Flags(1 << 28);
    /// May allocate far more than the size of its arguments, so admitting its transaction does not
    /// bound it.
    pub const AMPLIFIES: Flags = Flags(1 << 29);
    /// Belongs to a service and runs on a versioned store; see [`crate::stores`].
    pub const SERVICE: Flags = Flags(1 << 30);

    /// The flags' names in `COMMAND INFO`, in Redis's order. Internal flags are omitted.
    pub const NAMES: &'static [(Flags, &'static str)] = &[
        (Flags::WRITE, "write"),
        (Flags::READONLY, "readonly"),
        (Flags::DENYOOM, "denyoom"),
        (Flags::ADMIN, "admin"),
        (Flags::PUBSUB, "pubsub"),
        (Flags::NOSCRIPT, "noscript"),
        (Flags::BLOCKING, "blocking"),
        (Flags::LOADING, "loading"),
        (Flags::STALE, "stale"),
        (Flags::SKIP_MONITOR, "skip_monitor"),
        (Flags::SKIP_SLOWLOG, "skip_slowlog"),
        (Flags::ASKING, "asking"),
        (Flags::FAST, "fast"),
        (Flags::NO_AUTH, "no_auth"),
        (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
        (Flags::NO_ASYNC_LOADING, "no_async_loading"),
        (Flags::NO_MULTI, "no_multi"),
        (Flags::MOVABLE_KEYS, "movablekeys"),
        (Flags::ALLOW_BUSY, "allow_busy"),
    ];

    /// Whether all of `other` are set.
    #[inline]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether any of `other` is set.
    #[inline]
    pub const fn has_any(self, other: Flags) -> bool {
        self.0 & other.0 != 0
    }

    /// The union of both sets: a `const` version of `|`.
    pub const fn and(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Flags::NAMES
            .iter()
            .filter(move |(flag, _)| self.has(*flag))
            .map(|(_, name)| *name)
    }
}

impl BitOr for Flags {
    type Output = Flags;
    fn bitor(self, other: Flags) -> Flags {
        self.and(other)
    }
}
