//! Namespace rules for writes: quota checks before a command runs, and expiry times afterwards.

use crate::exec::executor::Executor;
use crate::memory::reserve::{allocation_of, reserve_keys, write_bytes_max};
use crate::namespaces::rules::{TOO_LARGE, TOO_MANY_KEYS, TOO_MUCH_MEMORY, adds, moves_data};
use base::request::{DbKey, Job, Request};
use base::slot_map::CoreId;
use config::namespaces::Namespace;
use config::namespaces::ttl::Before;
use shards::command::changes::{created_keys, other_db, written_keys};
use shards::command::properties::{Attribute, Transfer};
use shards::command::{
    COMMANDS_BY_NUMBER, Call, Command, Handler, STRING_BYTES_MAX, find, keys_of,
};
use shards::stores::Allocation;
use shards::{Db, Deadline, Full, Shard};
use std::collections::{BTreeMap, HashMap};
use wire::{Args, Proto, Span};

const OVER_SHARE: &[u8] = b"-OOM memory is full, and this namespace holds more than its share of \
    it in data that cannot move to disk\r\n";

/// A database and a key borrowed from a request.
type KeyAt<'a> = (Db, &'a [u8]);

/// A key subject to TTL rules, with its state before the write.
struct TtlRuleKey {
    key: DbKey,
    before: Before,
}

/// About the most that a command adds, unless it copies stored data.
fn written_bytes(command: &Command, args: Args<'_>) -> usize {
    let padded_bytes = command.properties.padded_bytes(args) as usize;
    args.size_bytes().max(padded_bytes.min(STRING_BYTES_MAX))
}

impl Executor {
    /// [`Executor::perform`] for a write, where namespaces have rules.
    #[inline(never)]
    pub(crate) fn perform_with_rules(
        &mut self,
        job: &Job<'_>,
        command: &Command,
        handler: fn(&mut Shard, &mut Call<'_, '_>),
        out: &mut Vec<u8>,
    ) {
        let ruled = self.keys_with_ttl_rules(job, command);
        let changes_before = self.shard.changes();
        let other =
            other_db(command, job.args).filter(|db| *db != job.db && db.0 < self.shard.db_count());
        let large_bytes = [Some(job.db), other]
            .map(|db| db.map(|db| (db, self.large_bytes_named(job, command, db))));
        self.perform_indexed(job, command, handler, out);
        self.count_quota_rejection();
        if self.shard.changes() != changes_before {
            for (db, before) in large_bytes.into_iter().flatten() {
                let after = self.large_bytes_named(job, command, db);
                self.shard.note_large_change(db, before, after);
                self.shard.sync_headroom(Some(db));
            }
            if !ruled.is_empty() {
                self.apply_ttl_rules(&ruled, job, command.properties.has(Attribute::Persists));
            }
        }
    }

    /// The memory of the large collections that a command names in a namespace, if that has a
    /// memory quota or a share of memory.
    fn large_bytes_named(&self, job: &Job<'_>, command: &Command, db: Db) -> usize {
        let namespace = self.settings.namespaces.get(db);
        let has_quota = namespace.is_some_and(|namespace| namespace.bytes_max > 0);
        if !self.shard.has_larges() || !(has_quota || self.shard.spills()) {
            return 0;
        }
        // Not only the written keys: `XREADGROUP` declares its keys as read, and grows their
        // consumer groups.
        let mut keys: Vec<&[u8]> = keys_of(command, job.args)
            .map(|index| job.args.get(index))
            .collect();
        keys.sort_unstable();
        keys.dedup();
        keys.iter()
            .map(|key| self.shard.large_bytes_of(db, key, job.now))
            .sum()
    }

    /// Why a write that may use its namespace's [reserve](crate::memory::reserve) is refused.
    pub(crate) fn namespace_reserve_error(
        &mut self,
        db: Db,
        owner: Option<CoreId>,
        now: u64,
    ) -> Option<&'static [u8]> {
        let excess =
            Some(self.quotas.excess_bytes(&self.shard, db, owner)).filter(|excess| *excess > 0)?;
        let settings = self.settings.clone();
        let namespace = settings.namespaces.get(db)?;
        if !self
            .quotas
            .reserves()
            .is_exhausted(Some(db), namespace.bytes_max as usize, excess)
        {
            return None;
        }
        let room = self.shard.make_room_in(db, 0, now);
        if self.journal.is_on() || self.effects.is_on() {
            self.report_removals(now);
        }
        room.is_err()
            .then(|| self.refuse(namespace, TOO_MUCH_MEMORY))
    }

    /// Why a command of an admitted script may not create those of its keys that are `mine`.
    /// `owner` is as for the memory reserve.
    pub(crate) fn key_reserve_error(
        &mut self,
        request: &Request,
        owner: Option<CoreId>,
        mine: impl Fn(&[u8]) -> bool,
        now: u64,
    ) -> Option<&'static [u8]> {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let args = request.args();
        if !adds(command) {
            return None;
        }
        let db = other_db(command, args).unwrap_or(request.db);
        let settings = self.settings.clone();
        let namespace = settings
            .namespaces
            .get(db)
            .filter(|namespace| namespace.keys_max > 0)?;
        let is_new = |(of, key): &KeyAt<'_>| {
            *of == db
                && mine(key)
                && self
                    .shard
                    .peek_metadata(db, &self.shard.key(key), now)
                    .is_none()
        };
        let keys_new = created_keys(command, args, request.db)
            .into_iter()
            .filter(is_new)
            .count();
        let keys_max = namespace
            .keys_max
            .saturating_add(reserve_keys(namespace.keys_max));
        if keys_new == 0
            || self.quotas.total_keys(&self.shard, db, owner) + keys_new as u64 <= keys_max
        {
            return None;
        }
        let room = self.shard.make_room_in(db, keys_new, now);
        if self.journal.is_on() || self.effects.is_on() {
            self.report_removals(now);
        }
        (room == Err(Full::Keys)).then(|| self.refuse(namespace, TOO_MANY_KEYS))
    }

    /// Checks a command against its namespace's limits, evicting first if allowed. Returns the
    /// error reply, if any.
    pub(crate) fn namespace_error(
        &mut self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) -> Option<&'static [u8]> {
        if let Some(why) = self.size_limit_error(command, args, db, now) {
            return Some(why);
        }
        match allocation_of(command, args) {
            Allocation::None => return None,
            Allocation::Reserve if !moves_data(command) => {
                return self.namespace_reserve_error(db, None, now);
            }
            _ => {}
        }
        let target = other_db(command, args).unwrap_or(db);
        // Finding the keys allocates, and a namespace without a quota does not need them.
        let keys = std::iter::once_with(|| created_keys(command, args, db)).flatten();
        self.memory_share_error(target, written_bytes(command, args))
            .or_else(|| self.key_limit_error(target, keys, now))
    }

    /// Checks all commands of a transaction up front, for the keys that are `mine`, because none is
    /// rejected once it has started.
    pub(crate) fn transaction_limit_error(
        &mut self,
        requests: &[Request],
        mine: impl Fn(&[u8]) -> bool,
        now: u64,
    ) -> Option<&'static [u8]> {
        let mut keys: Vec<(Db, &[u8])> = Vec::new();
        // Rename targets by source key. A rename adds no key, but recreating the source afterwards
        // does.
        let mut renamed: HashMap<KeyAt<'_>, Vec<KeyAt<'_>>> = HashMap::new();
        let mut bytes_by_db: BTreeMap<Db, usize> = BTreeMap::new();
        for request in requests {
            let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
            let args = request.args();
            if command.properties.transfer == Transfer::Rename {
                renamed
                    .entry((request.db, args.get(1)))
                    .or_default()
                    .push((request.db, args.get(2)));
            }
            // Scripts are checked per command.
            if matches!(command.handler, Handler::Shard(_)) && adds(command) {
                if let Some(why) = self.size_limit_error(command, args, request.db, now) {
                    return Some(why);
                }
                let target = other_db(command, args).unwrap_or(request.db);
                *bytes_by_db.entry(target).or_default() += written_bytes(command, args);
                let created_keys = created_keys(command, args, request.db);
                let kept = created_keys
                    .iter()
                    .filter_map(|key| renamed.remove(key))
                    .flatten();
                keys.extend(
                    kept.chain(created_keys.iter().copied())
                        .filter(|(_, key)| mine(key)),
                );
            }
        }
        bytes_by_db
            .into_iter()
            .find_map(|(db, bytes)| self.memory_share_error(db, bytes))
            .or_else(|| self.key_limits_error(keys, now))
    }

    fn memory_share_error(&mut self, db: Db, write_bytes: usize) -> Option<&'static [u8]> {
        // The handler refuses a target database that does not exist.
        if db.0 >= self.shard.db_count() || self.shard.admit_to_memory_share(db, write_bytes) {
            return None;
        }
        self.quotas.count(db).refusals += 1;
        Some(OVER_SHARE)
    }

    /// Checks the key and memory limits for keys of several namespaces.
    fn key_limits_error(&mut self, mut keys: Vec<(Db, &[u8])>, now: u64) -> Option<&'static [u8]> {
        keys.sort_unstable();
        keys.dedup();
        keys.chunk_by(|(one, _), (other, _)| one == other)
            .find_map(|keys| self.key_limit_error(keys[0].0, keys.iter().copied(), now))
    }

    /// Checks a command's size against `max-value-size` and `max-memory`.
    pub(crate) fn size_limit_error(
        &mut self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) -> Option<&'static [u8]> {
        if !adds(command) {
            return None;
        }
        let settings = self.settings.clone();
        let namespace = settings.namespaces.get(db)?;
        if namespace.value_bytes_max > 0
            && self.writes_more_than(namespace.value_bytes_max, command, args, db, now)
        {
            return Some(self.refuse(namespace, TOO_LARGE));
        }
        self.write_size_error(command, args, db, now)
    }

    /// Refuses a command that exceeds `max-memory` by itself.
    pub(crate) fn write_size_error(
        &mut self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) -> Option<&'static [u8]> {
        let bytes_max = write_bytes_max(self.settings.namespaces.get(db)?);
        let is_too_large =
            command
                .properties
                .stores_more_than(bytes_max, &self.shard, args, db, now);
        if !is_too_large || allocation_of(command, args) != Allocation::Full {
            return None;
        }
        let settings = self.settings.clone();
        Some(self.refuse(settings.namespaces.get(db)?, TOO_MUCH_MEMORY))
    }

    /// Checks the key and memory limits for a write to these keys of one namespace.
    fn key_limit_error<'k>(
        &mut self,
        db: Db,
        keys: impl Iterator<Item = (Db, &'k [u8])>,
        now: u64,
    ) -> Option<&'static [u8]> {
        let settings = self.settings.clone();
        let namespace = settings
            .namespaces
            .get(db)
            .filter(|namespace| namespace.keys_max > 0 || namespace.bytes_max > 0)?;
        let keys_new = keys
            .filter(|(of, key)| {
                *of == db
                    && self
                        .shard
                        .peek_metadata(db, &self.shard.key(key), now)
                        .is_none()
            })
            .count();
        let evicted_before = self.shard.counts().evicted;
        let room = self.quotas.make_room(&mut self.shard, db, keys_new, now);
        if self.shard.counts().evicted != evicted_before
            && (self.journal.is_on() || self.effects.is_on())
        {
            self.report_removals(now);
        }
        match room {
            Ok(()) => None,
            Err(Full::Keys) => Some(self.refuse(namespace, TOO_MANY_KEYS)),
            Err(Full::Memory) => Some(self.refuse(namespace, TOO_MUCH_MEMORY)),
        }
    }

    #[cold]
    fn refuse(&mut self, namespace: &Namespace, why: &'static [u8]) -> &'static [u8] {
        self.quotas.count(namespace.db).refusals += 1;
        why
    }

    /// Whether a command would create a value or element larger than `bytes_max`.
    fn writes_more_than(
        &self,
        bytes_max: u64,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) -> bool {
        let is_longer = |index: &usize| args.get(*index).len() as u64 > bytes_max;
        if (1..args.len())
            .filter(is_longer)
            .any(|index| !keys_of(command, args).any(|key| key == index))
        {
            return true;
        }
        // A string can grow beyond the size of the arguments.
        let properties = &command.properties;
        let appended = if properties.has(Attribute::Memcached) {
            shards::memcached::appended(args)
        } else {
            properties.has(Attribute::Appends).then(|| args.get(2))
        };
        let bytes = match appended {
            Some(more) => {
                let key = self.shard.key(args.get(1));
                (self.shard.value_bytes(db, &key, now) + more.len()) as u64
            }
            None => properties.padded_bytes(args),
        };
        bytes > bytes_max
    }

    /// The keys that a command may write, if their namespace has TTL rules.
    fn keys_with_ttl_rules(&self, job: &Job<'_>, command: &Command) -> Vec<TtlRuleKey> {
        let namespaces = &self.settings.namespaces;
        let other = other_db(command, job.args).filter(|db| db.0 < self.shard.db_count());
        if ![Some(job.db), other]
            .into_iter()
            .flatten()
            .any(|db| namespaces.get(db).is_some_and(Namespace::has_ttl_rules))
        {
            return Vec::new();
        }
        let before = |db: Db, key: &[u8]| match self.shard.peek_metadata(
            db,
            &self.shard.key(key),
            job.now,
        ) {
            None => Before::Absent,
            Some(found) if found.deadline.is_some() => Before::Volatile,
            Some(_) => Before::Persistent,
        };
        let keys = written_keys(command, job.args, job.db)
            .into_iter()
            .filter(|(db, _)| db.0 < self.shard.db_count());
        keys.map(|(db, key)| TtlRuleKey {
            key: (db, key.into()),
            before: before(db, key),
        })
        .collect()
    }

    /// Applies the namespaces' TTL rules to keys that were just written.
    fn apply_ttl_rules(&mut self, ruled: &[TtlRuleKey], job: &Job<'_>, persists: bool) {
        let settings = self.settings.clone();
        for TtlRuleKey {
            key: (db, key),
            before,
        } in ruled
        {
            let Some(namespace) = settings.namespaces.get(*db) else {
                continue;
            };
            let Some(found) = self.shard.peek_metadata(*db, &self.shard.key(key), job.now) else {
                continue;
            };
            if let Some(deadline) =
                namespace.new_expiry(key, *before, found.deadline, persists, job.now)
            {
                self.set_expiry(*db, key, deadline, job.now);
            }
        }
    }

    /// Sets a key's expiry time through `PEXPIREAT`, so that the WAL, replicas and subscribers see
    /// the change.
    pub(crate) fn set_expiry(&mut self, db: Db, key: &[u8], deadline: Deadline, now: u64) {
        self.run_internal(
            db,
            &[b"PEXPIREAT", key, deadline.0.to_string().as_bytes()],
            now,
        );
    }

    /// Runs an internal single-key command in the middle of a client's command. It is not counted
    /// in the statistics, and the reply waits for both to commit.
    pub(crate) fn run_internal(&mut self, db: Db, arguments: &[&[u8]], now: u64) {
        let (number, command) = find(arguments[0]).expect("the internal command exists");
        let Handler::Shard(handler) = command.handler else {
            unreachable!("a single-key command has a shard handler")
        };
        let mut bytes = Vec::new();
        let mut spans = Vec::with_capacity(arguments.len());
        for argument in arguments {
            spans.push(Span {
                start: bytes.len() as u32,
                len: argument.len() as u32,
            });
            bytes.extend_from_slice(argument);
        }
        let key = self.shard.key(arguments[1]);
        let job = Job {
            command: number,
            args: Args::new(&bytes, &spans),
            key,
            db,
            proto: Proto::Resp2,
            now,
            no_touch: true,
        };
        let depends = self.take_depends();
        self.perform_indexed(&job, command, handler, &mut Vec::new());
        self.depends = self.depends.max(depends);
    }
}
