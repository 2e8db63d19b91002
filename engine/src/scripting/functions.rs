//! Changes to function libraries, serialized on the core that owns their partition.
//!
//! A change is validated in a dedicated Lua VM and applied to the shard and WAL. Once committed, it
//! is published to the shared script cache (see [`crate::scripting::host`]), from which each core
//! loads it. Clients therefore never see a function before it is committed.

use crate::scripting::host::{Listener, ScriptCache};
use base::request::Request;
use base::slot_map::CoreId;
use persistence::wal::buffer::{COMMAND_BYTES_MAX, TOO_LARGE, WalBuffer};
use scripts::{Restore, Runtime};
use shards::Shard;
use shards::command::properties::{Action, LibraryAction, properties_of};
use shards::rdb::decode_functions;
use shards::wal::Lsn;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wire::{Reply, ServerError};

/// The owner of the libraries. [`shards::LIBRARIES_AT`] is the first partition, which always
/// belongs to core 0.
pub(crate) const LIBRARY_CORE: CoreId = CoreId(0);

/// The libraries that one version changes: each name with its new source, or `None` if it was
/// deleted.
pub(crate) type Sources = Vec<(Box<[u8]>, Option<Arc<[u8]>>)>;

/// The owning core's state for changing libraries.
#[derive(Default)]
pub(crate) struct FunctionRegistry {
    /// The validation VM, which mirrors the shard. Created on first use.
    runtime: Option<Runtime>,
    /// Counts the changes.
    library_version: u64,
    /// The LSN of the last change.
    newest: Lsn,
    /// Libraries that this version cannot load. They are preserved for one that can.
    unloadable: BTreeSet<Box<[u8]>>,
}

impl FunctionRegistry {
    /// Increases with every change.
    pub(crate) fn library_version(&self) -> u64 {
        self.library_version
    }

    /// Memory used by the Lua VM that holds every library.
    pub(crate) fn vm_bytes(&self) -> u64 {
        self.runtime.as_ref().map_or(0, Runtime::memory_used_bytes) as u64
    }

    /// The number of registered functions.
    pub(crate) fn function_count(&self) -> u64 {
        self.runtime
            .iter()
            .flat_map(Runtime::libraries)
            .map(|(_, library)| library.functions().len() as u64)
            .sum()
    }

    /// Whether the libraries stay within their part of `maxmemory` after a change.
    pub(crate) fn has_capacity(
        &self,
        change: &Change<'_>,
        core_count: u16,
        memory_bytes_max: u64,
    ) -> bool {
        // Every core has a copy, and the owner has two more.
        let copies = u64::from(core_count) + 2;
        let sources_bytes =
            self.runtime.as_ref().map_or(0, Runtime::libraries_bytes) + change.new_bytes();
        let bytes_max = memory_bytes_max / MEMORY_PART;
        change.new_bytes() == 0 || bytes_max == 0 || sources_bytes as u64 * copies <= bytes_max
    }

    /// Applies a change to the validation VM and writes the reply. Returns the changes for
    /// [`FunctionRegistry::store`]. A replica must accept what its primary has, however long that
    /// takes.
    pub(crate) fn apply(
        &mut self,
        change: &Change<'_>,
        is_replica: bool,
        shard: &Shard,
        new_runtime: impl FnOnce() -> Runtime,
        reply: &mut Reply<'_>,
    ) -> Sources {
        let runtime = self.runtime.get_or_insert_with(new_runtime);
        let changed = match is_replica {
            true => change.apply(runtime),
            false => runtime.with_time_limit(|runtime| change.apply(runtime)),
        };
        match &changed {
            Ok(None) => reply.ok(),
            Ok(Some(name)) => reply.bulk(name),
            Err(why) => reply.error(why),
        }
        match (change, changed) {
            (_, Err(_)) => Vec::new(),
            (Change::Load { code, .. }, Ok(Some(name))) => {
                vec![(name.into(), Some((*code).into()))]
            }
            (Change::Delete { name }, _) => vec![((*name).into(), None)],
            _ => {
                let wanted: BTreeMap<&[u8], &[u8]> = runtime
                    .libraries()
                    .map(|(name, library)| (name, library.code()))
                    .collect();
                let mut steps = shard.libraries().steps_to(&wanted);
                // Only a flush deletes libraries that failed to load.
                steps.retain(|(name, code)| {
                    code.is_some()
                        || matches!(change, Change::Flush)
                        || !self.unloadable.contains(name)
                });
                steps
                    .into_iter()
                    .map(|(name, code)| (name, code.map(Arc::from)))
                    .collect()
            }
        }
    }

    /// Applies changes to the shard and the WAL. Returns their version, to be published once it is
    /// committed.
    pub(crate) fn store(
        &mut self,
        steps: &Sources,
        shard: &mut Shard,
        wal: &mut WalBuffer,
        now: u64,
    ) -> u64 {
        let logs = wal.is_on();
        if logs {
            wal.begin_group();
        }
        for (name, code) in steps {
            self.unloadable.remove(name);
            shard.store_library(name, code.as_deref());
            if logs {
                wal.store_library(name, code.as_deref(), now);
            }
        }
        if logs {
            wal.end_group();
            self.newest = wal.last();
        }
        self.library_version += 1;
        self.library_version
    }

    /// The LSN that must commit before the current libraries may be revealed; zero if they may now.
    pub(crate) fn uncommitted_lsn(&self, wal: &WalBuffer) -> Lsn {
        wal.lsn_to_await(wal.durability_policy().strongest(), self.newest)
    }

    /// Publishes the shard's libraries in place of the previous ones, after recovery or replay.
    pub(crate) fn open(
        &mut self,
        shard: &Shard,
        cache: &ScriptCache,
        new_runtime: impl FnOnce() -> Runtime,
    ) {
        if shard.libraries().iter().next().is_none() && self.runtime.is_none() {
            return;
        }
        self.unloadable.clear();
        let mut runtime = new_runtime();
        for (name, code) in shard.libraries().iter() {
            if let Err(why) = runtime.library_load(code, false, &mut Listener) {
                self.unloadable.insert(name.into());
                tracing::error!(
                    "skipping function library {}, which this version cannot load: {why}",
                    String::from_utf8_lossy(name)
                );
            }
        }
        self.library_version += 1;
        let previous = self
            .runtime
            .iter()
            .flat_map(Runtime::libraries)
            .map(|(name, _)| (name.into(), None));
        let sources = previous
            .chain(
                runtime
                    .libraries()
                    .map(|(name, library)| (name.into(), Some(library.code().into()))),
            )
            .collect();
        cache.put_libraries(self.library_version, sources);
        self.runtime = Some(runtime);
    }
}

/// All copies of all libraries may use `maxmemory / MEMORY_PART`.
const MEMORY_PART: u64 = 4;

/// A requested change.
pub(crate) enum Change<'a> {
    Load {
        code: &'a [u8],
        replaces: bool,
    },
    Delete {
        name: &'a [u8],
    },
    Flush,
    Restore {
        codes: Vec<Vec<u8>>,
        restore: Restore,
    },
}

impl Change<'_> {
    /// Parses a request. The error is a reply line without its `-`.
    pub(crate) fn of(request: &Request) -> Result<Change<'_>, Vec<u8>> {
        let args = request.args();
        let usage = |argument: &[u8]| {
            [
                b"ERR unknown subcommand or wrong number of arguments for '",
                argument,
                b"'. Try FUNCTION HELP.",
            ]
            .concat()
        };
        match properties_of(request.command).action {
            Action::Library(LibraryAction::Load) => {
                let options = 2..args.len() - 1;
                let last = args.len() - 1;
                if let Some(unknown) = options
                    .clone()
                    .find(|index| !args.get(*index).eq_ignore_ascii_case(b"replace"))
                {
                    return Err([b"ERR Unknown option given: ", args.get(unknown)].concat());
                }
                Ok(Change::Load {
                    code: args.get(last),
                    replaces: !options.is_empty(),
                })
            }
            Action::Library(LibraryAction::Delete) => Ok(Change::Delete { name: args.get(2) }),
            Action::Library(LibraryAction::Flush) => {
                let is_known = |argument: &[u8]| {
                    argument.eq_ignore_ascii_case(b"async")
                        || argument.eq_ignore_ascii_case(b"sync")
                };
                if args.len() > 3 {
                    return Err(usage(args.get(1)));
                }
                if args.iter_from(2).any(|argument| !is_known(argument)) {
                    return Err(b"ERR FUNCTION FLUSH only supports SYNC|ASYNC option".to_vec());
                }
                Ok(Change::Flush)
            }
            Action::Library(LibraryAction::Restore) => {
                let restore = match args
                    .iter_from(3)
                    .map(<[u8]>::to_ascii_lowercase)
                    .collect::<Vec<_>>()
                    .as_slice()
                {
                    [] => Restore::Append,
                    [argument] if argument == b"append" => Restore::Append,
                    [argument] if argument == b"replace" => Restore::Replace,
                    [argument] if argument == b"flush" => Restore::Flush,
                    [_] => {
                        return Err(
                            b"ERR Wrong restore policy given, value should be either FLUSH, APPEND \
                              or REPLACE.".to_vec(),
                        );
                    }
                    _ => return Err(usage(args.get(1))),
                };
                let codes = decode_functions(args.get(2))
                    .map_err(|_| b"ERR DUMP payload version or checksum are wrong".to_vec())?;
                if codes.iter().map(Vec::len).sum::<usize>() > COMMAND_BYTES_MAX {
                    return Err(TOO_LARGE[1..].trim_ascii_end().to_vec());
                }
                Ok(Change::Restore { codes, restore })
            }
            other => unreachable!("{other:?} changes no library"),
        }
    }

    /// The size of the sources that it adds.
    fn new_bytes(&self) -> usize {
        match self {
            Change::Load { code, .. } => code.len(),
            Change::Restore { codes, .. } => codes.iter().map(Vec::len).sum(),
            Change::Delete { .. } | Change::Flush => 0,
        }
    }

    /// Applies the change atomically. Returns the library's name for `FUNCTION LOAD`.
    fn apply(&self, runtime: &mut Runtime) -> Result<Option<Vec<u8>>, String> {
        match self {
            Change::Load { code, replaces } => runtime
                .library_load(code, *replaces, &mut Listener)
                .map(Some),
            Change::Delete { name } if !runtime.library_delete(name) => {
                Err(ServerError::LibraryNotFound.to_string())
            }
            Change::Delete { .. } => Ok(None),
            Change::Flush => {
                runtime.libraries_flush();
                Ok(None)
            }
            Change::Restore { codes, restore } => {
                let codes: Vec<&[u8]> = codes.iter().map(|code| &code[..]).collect();
                runtime
                    .libraries_restore(&codes, *restore, &mut Listener)
                    .map(|()| None)
            }
        }
    }
}
