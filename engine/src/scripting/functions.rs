//! Changes to function libraries, serialized on the core that owns their partition.
//!
//! A change is validated in a dedicated Lua VM and applied to the shard and WAL. Once committed, it is published to the shared
//! script cache (see [`crate::scripting::host`]), from which each core loads it. Clients therefore never see a function before it
//! is committed.

use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::OUT_OF_MEMORY;
use crate::mesh::scatter_gather::ShardResponse;
use crate::mesh::slot_map::CoreId;
use crate::persistence::wal::buffer::{COMMAND_BYTES_MAX, TOO_LARGE};
use crate::runtime::core::Core;
use crate::scripting::host::Listener;
use crate::txn::locks::Request;
use crate::txn::multi::Transaction;
use netio::Kernel;
use scripts::{Restore, Runtime};
use shards::command::COMMANDS_BY_NUMBER;
use shards::rdb::{decode_functions, encode_functions};
use shards::wal::Lsn;
use shards::wire::Reply;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The owner of the libraries. [`shards::LIBRARIES_AT`] is the first partition, which always belongs to core 0.
pub(crate) const LIBRARIAN: CoreId = CoreId(0);

/// The libraries that one edition changes: each name with its new source, or `None` if it was deleted.
pub(crate) type Sources = Vec<(Box<[u8]>, Option<Arc<[u8]>>)>;

/// The owning core's state for changing libraries.
#[derive(Default)]
pub(crate) struct FunctionRegistry {
    /// The validation VM, which mirrors the shard. Created on first use.
    runtime: Option<Runtime>,
    /// Counts the changes.
    edition: u64,
    /// The LSN of the last change.
    newest: Lsn,
    /// Libraries that this version cannot load. They are preserved for one that can.
    left_out: BTreeSet<Box<[u8]>>,
}

impl FunctionRegistry {
    /// Memory used by the Lua VM that holds every library.
    pub(crate) fn vm_bytes(&self) -> u64 {
        self.runtime.as_ref().map_or(0, Runtime::memory_used_bytes) as u64
    }

    /// The number of registered functions.
    pub(crate) fn function_count(&self) -> u64 {
        self.runtime.iter().flat_map(Runtime::libraries).map(|(_, library)| library.functions().len() as u64).sum()
    }
}

/// All copies of all libraries may use `maxmemory / MEMORY_PART`.
const MEMORY_PART: u64 = 4;

/// A requested change.
pub(crate) enum Change<'a> {
    Load { code: &'a [u8], replaces: bool },
    Delete { name: &'a [u8] },
    Flush,
    Restore { codes: Vec<Vec<u8>>, restore: Restore },
}

impl Change<'_> {
    /// What a request means. The error is a reply's line without its `-`.
    pub(crate) fn of(request: &Request) -> Result<Change<'_>, Vec<u8>> {
        let args = request.args();
        let odd = |word: &[u8]| [b"ERR unknown subcommand or wrong number of arguments for '", word, b"'. Try FUNCTION HELP."].concat();
        match COMMANDS_BY_NUMBER[usize::from(request.command)].full_name {
            "function|load" => {
                let (options, last) = (2..args.len() - 1, args.len() - 1);
                if let Some(unknown) = options.clone().find(|index| !args.get(*index).eq_ignore_ascii_case(b"replace")) {
                    return Err([b"ERR Unknown option given: ", args.get(unknown)].concat());
                }
                Ok(Change::Load { code: args.get(last), replaces: !options.is_empty() })
            }
            "function|delete" => Ok(Change::Delete { name: args.get(2) }),
            "function|flush" => {
                let is_known = |word: &[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
                if args.len() > 3 {
                    return Err(odd(args.get(1)));
                }
                if args.iter_from(2).any(|word| !is_known(word)) {
                    return Err(b"ERR FUNCTION FLUSH only supports SYNC|ASYNC option".to_vec());
                }
                Ok(Change::Flush)
            }
            "function|restore" => {
                let restore = match args.iter_from(3).map(<[u8]>::to_ascii_lowercase).collect::<Vec<_>>().as_slice() {
                    [] => Restore::Append,
                    [word] if word == b"append" => Restore::Append,
                    [word] if word == b"replace" => Restore::Replace,
                    [word] if word == b"flush" => Restore::Flush,
                    [_] => return Err(b"ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.".to_vec()),
                    _ => return Err(odd(args.get(1))),
                };
                let codes = decode_functions(args.get(2)).map_err(|_| b"ERR DUMP payload version or checksum are wrong".to_vec())?;
                if codes.iter().map(Vec::len).sum::<usize>() > COMMAND_BYTES_MAX {
                    return Err(TOO_LARGE[1..].trim_ascii_end().to_vec());
                }
                Ok(Change::Restore { codes, restore })
            }
            other => unreachable!("{other} changes no library"),
        }
    }

    /// Bytes of the sources that it brings.
    fn new_bytes(&self) -> usize {
        match self {
            Change::Load { code, .. } => code.len(),
            Change::Restore { codes, .. } => codes.iter().map(Vec::len).sum(),
            Change::Delete { .. } | Change::Flush => 0,
        }
    }

    /// Carries it out, whole or not at all. The name of what was loaded, if it was one library.
    fn apply(&self, runtime: &mut Runtime) -> Result<Option<Vec<u8>>, String> {
        match self {
            Change::Load { code, replaces } => runtime.library_load(code, *replaces, &mut Listener).map(Some),
            Change::Delete { name } if !runtime.library_delete(name) => Err("ERR Library not found".to_owned()),
            Change::Delete { .. } => Ok(None),
            Change::Flush => {
                runtime.libraries_flush();
                Ok(None)
            }
            Change::Restore { codes, restore } => {
                let codes: Vec<&[u8]> = codes.iter().map(|code| &code[..]).collect();
                runtime.libraries_restore(&codes, *restore, &mut Listener).map(|()| None)
            }
        }
    }
}

impl<K: Kernel> Core<K> {
    /// Changes the libraries as a client of any core has asked. Its answer waits for the log.
    pub(crate) fn change_libraries(&mut self, request: &Request) -> ShardResponse {
        assert_eq!(self.id, LIBRARIAN, "one core keeps them");
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, request.proto);
        let now = self.now_ms();
        let alone = Transaction { requests: [request.clone()].into(), ..Transaction::default() };
        if let Some(why) = self.executor.refusal_of_all(&alone, now) {
            reply.raw(why);
            return ShardResponse::Reply { bytes, keys: 0 };
        }
        let change = Change::of(request).expect("whoever asks has looked");
        // Every core has them, the one that keeps them twice more.
        let copies = u64::from(self.placement.core_count()) + 2;
        let sources_bytes = self.functions.runtime.as_ref().map_or(0, Runtime::libraries_bytes) + change.new_bytes();
        let bytes_max = self.executor.settings.memory_bytes_max / MEMORY_PART;
        if change.new_bytes() > 0 && bytes_max > 0 && sources_bytes as u64 * copies > bytes_max {
            reply.raw(OUT_OF_MEMORY);
            return ShardResponse::Reply { bytes, keys: 0 };
        }
        let mut runtime = self.functions.runtime.take().unwrap_or_else(|| self.new_runtime());
        let changed = change.apply(&mut runtime);
        match &changed {
            Ok(None) => reply.ok(),
            Ok(Some(name)) => reply.bulk(name),
            Err(why) => reply.error(why),
        }
        if let Ok(loaded) = changed {
            let steps = match (&change, loaded) {
                (Change::Load { code, .. }, Some(name)) => vec![(name.into(), Some((*code).into()))],
                (Change::Delete { name }, _) => vec![((*name).into(), None)],
                _ => self.diff_libraries(&runtime, matches!(change, Change::Flush)),
            };
            self.keep_libraries(steps, request, now);
        }
        self.functions.runtime = Some(runtime);
        // Also an error tells of what is there.
        let journal = &self.executor.journal;
        self.executor.depends = journal.park_until(journal.ladder().strongest(), self.functions.newest);
        ShardResponse::Reply { bytes, keys: 0 }
    }

    /// The changes that make the shard's libraries match the runtime's. Only a flush deletes libraries that failed to load.
    fn diff_libraries(&self, runtime: &Runtime, is_flush: bool) -> Sources {
        let wanted: BTreeMap<&[u8], &[u8]> = runtime.libraries().map(|(name, library)| (name, library.code())).collect();
        let mut steps = self.executor.shard.libraries().steps_to(&wanted);
        steps.retain(|(name, code)| code.is_some() || is_flush || !self.functions.left_out.contains(name));
        steps.into_iter().map(|(name, code)| (name, code.map(Arc::from))).collect()
    }

    /// Applies changes to the shard, the WAL and the replicas, and publishes them to all cores once they are durable.
    fn keep_libraries(&mut self, steps: Sources, request: &Request, now: u64) {
        let crate::exec::executor::Executor { shard, journal, effects, .. } = &mut self.executor;
        if steps.is_empty() {
            return;
        }
        let logs = journal.is_on();
        if logs {
            journal.begin_group();
        }
        for (name, code) in &steps {
            self.functions.left_out.remove(name);
            shard.store_library(name, code.as_deref());
            if logs {
                journal.store_library(name, code.as_deref(), now);
            }
        }
        if logs {
            journal.end_group();
            self.functions.newest = journal.last();
        }
        effects.record_libraries(request.args(), || {
            let mut payload = Vec::new();
            encode_functions(shard.libraries().iter().map(|(_, code)| &code[..]), &mut payload);
            payload
        });
        self.functions.edition += 1;
        let edition = self.functions.edition;
        match journal.park_until(journal.ladder().strongest(), self.functions.newest) {
            Lsn(0) => self.shared.scripts.put_libraries(edition, steps),
            until => self.after_commit(until, CommitWaiter::Libraries(edition, steps)),
        }
    }

    /// Recovery is over: puts the libraries that were recovered on the shelf.
    pub(crate) fn open_libraries(&mut self) {
        if self.executor.shard.libraries().iter().next().is_none() {
            return;
        }
        let mut runtime = self.new_runtime();
        for (name, code) in self.executor.shard.libraries().iter() {
            if let Err(why) = runtime.library_load(code, false, &mut Listener) {
                self.functions.left_out.insert(name.into());
                tracing::error!("skipping function library {}, which this version cannot load: {why}", String::from_utf8_lossy(name));
            }
        }
        self.functions.edition += 1;
        let sources = runtime.libraries().map(|(name, library)| (name.into(), Some(library.code().into()))).collect();
        self.shared.scripts.put_libraries(self.functions.edition, sources);
        self.functions.runtime = Some(runtime);
    }
}
