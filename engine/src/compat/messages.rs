//! The released enums of the messages between cores, and their conversions.
//!
//! They cannot gain variants, so the engine has enums of its own. A message is converted only when
//! a program uses the released methods of the mesh or of the lock table.

use super::in_psync_primary::{current_psync_message, released_psync_message};
use super::outcome::{Outcome, current_outcome, released_outcome};
use crate::exec::blocking::{UnblockReason, WaitStep};
use crate::mesh::message::CoreMessage;
use crate::mesh::scatter_gather::{
    ClientFilter, CoreQuery, CoreResponse, CoreStats, Killed, Population,
};
use crate::migration::Packed;
use crate::namespaces::sweep::{KeysErased, StoreErasure, StoresErased};
use crate::psync::primary::{PrimaryStatus, PsyncMessage};
use crate::pubsub::group::PushGroup;
use crate::pubsub::tracking::{Concern, Invalidation, TrackingClient};
use crate::pubsub::{ChannelKind, Publication};
use crate::txn::locks::{Commit, LockReply, LockRequest};
use crate::txn::multi::Transaction;
use crate::txn::one_hop::OneHopTxn;
use crate::txn::task::ShardTask;
use crate::watches::Watched;
use ::base::compat::HasReleasedForm;
use ::base::request::{DbKey, ForwardedRequest, ReplyHandle, Request, TxnId};
use ::base::slot_map::CoreId;
use ::config::settings::Settings;
use ::persistence::wal::barrier::BarrierStep;
use ::telemetry::hotkeys::{BigKey, HotKey};
use ::telemetry::latency::Event;
use ::telemetry::request_trace::{Trace, TraceCompletion, TraceSample};
use ::telemetry::slowlog::SlowRequest;
use netio::{ConnId, MonotonicNs};
use replication::Encoding;
use shards::command::COMMANDS_BY_NUMBER;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use shards::shard::Cursor;
use shards::{Db, Kind, Slot};
use std::ops::Range;
use std::sync::Arc;
use wire::Proto;

pub enum MeshMessage {
    Ask(ForwardedRequest),
    Answer {
        ticket: ReplyHandle,
        reply: Range<u32>,
    },
    Notice,
    Noticed(ReplyHandle, Box<TraceSample>),
    Fate(Box<TraceCompletion>),
    Transaction(ReplyHandle, Box<Transaction>),
    Outcome(ReplyHandle, Box<Outcome>),
    Unwatch(Vec<Watched>),
    Hold(Box<LockRequest>),
    Held(Box<LockReply>),
    Settle(Box<Commit>),
    Apply(Box<Commit>, Option<Arc<PushGroup>>),
    Settled {
        joint: TxnId,
        reply: Vec<u8>,
        late: bool,
    },
    Release(TxnId),
    Part(Arc<OneHopTxn>),
    PartReply(usize, Range<usize>),
    PartFailed(usize, &'static [u8]),
    Line(BarrierStep),
    Wait(WaitStep),
    Question(ReplyHandle, Box<ShardQuery>),
    Finding(ReplyHandle, Box<ShardResponse>),
    ScriptQuery(Box<ShardQuery>),
    ScriptResponse(Box<ShardResponse>),
    Feed(Arc<[u8]>),
    Publication(Option<ReplyHandle>, Arc<Publication>),
    Heard(ReplyHandle, u64),
    Tracked(ReplyHandle),
    Cached(TrackingClient, Vec<Box<[u8]>>),
    Listen(TrackingClient, Vec<Box<[u8]>>),
    Stale(ConnId, Invalidation, Concern),
    Redirected(ConnId, TrackingClient, Invalidation),
    RedirectLost(ConnId),
    TrimTracking,
    Emptied,
    Relieve,
    Replica(Box<PsyncMessage>),
    Replay(u64),
    Move(crate::moves::MoveMessage),
}

#[derive(Clone, Debug)]
pub enum ShardQuery {
    Run(Request, u64),
    Stats,
    ResetStats,
    Watch(Vec<DbKey>),
    Pack {
        keys: Vec<DbKey>,
        holds: bool,
    },
    LetGo(Vec<Watched>),
    Pin(Request),
    ChangeLibraries(Request),
    KillScript {
        functions: bool,
    },
    RunningScript,
    Ping,
    Sync,
    Clients(ClientFilter),
    Kill(ClientFilter, MonotonicNs),
    Unblock(u64, UnblockReason),
    EndWait {
        home: CoreId,
        ticket: ReplyHandle,
        ending: UnblockReason,
    },
    Slowlog {
        count_max: usize,
    },
    HotKeys {
        count_max: usize,
    },
    BigKeys {
        count_max: usize,
    },
    Traces,
    SlowlogLen,
    SlowlogReset,
    OpenListeners(Arc<Settings>),
    CloseListeners,
    Settings(Arc<Settings>),
    Users,
    Pause {
        until_ns: u64,
        writes_only: bool,
    },
    Latency,
    LatencyReset(Vec<String>),
    Monitored,
    KeysInSlot {
        slot: Slot,
        count_max: usize,
    },
    CountInSlot(Slot),
    DebugObject(Request, u64),
    Sleep {
        ns: u64,
    },
    ActiveExpire(bool),
    DebugInScripts(bool),
    Digest,
    DigestValues(Db, Vec<Vec<u8>>),
    Reload,
    Populate(Arc<Population>),
    Standing,
    Listened {
        space: ChannelKind,
        pattern: Option<Vec<u8>>,
    },
    Index(Arc<crate::indexes::IndexQuery>),
    FindClient(u64),
    DropStores(Db),
    Erase {
        db: Db,
        prefix: Arc<[u8]>,
        places: Arc<[(CoreId, Cursor)]>,
    },
    Listen(TrackingClient, Vec<Box<[u8]>>),
    Listeners {
        space: ChannelKind,
        names: Vec<Vec<u8>>,
    },
}

#[derive(Clone, Debug)]
pub enum ShardResponse {
    Reply {
        bytes: Vec<u8>,
        keys: u64,
    },
    Part {
        bytes: Vec<u8>,
        keys: u64,
        ns: u64,
    },
    Stats(Box<CoreStats>),
    Clients(Vec<(u64, String)>),
    Waits(CoreId, ReplyHandle),
    Killed(u64),
    Slowlog(Vec<SlowRequest>),
    HotKeys(Vec<HotKey>),
    BigKeys(Vec<BigKey>),
    Traces(Vec<Trace>),
    Latency(Vec<Event>),
    Keys(Vec<Vec<u8>>),
    Pinned(CoreId, Vec<Vec<u8>>),
    Running(Option<Box<(Request, u64)>>),
    Killing(Killed),
    Packed(Vec<Packed>, Vec<DbKey>),
    Stayed(Vec<DbKey>),
    Watched(Vec<Watched>),
    Count(u64),
    Erased(Box<Erased>),
    Index {
        result: Box<search::Result<search::Partial>>,
        busy_ns: u64,
    },
    Client(Option<ConnId>),
    Counts(Vec<u64>),
    Failed(String),
    Standing(Option<Box<PrimaryStatus>>),
    Busy,
    Done,
}

pub enum Waiter {
    Own(ReplyHandle, u32, Slot, Request),
    Ask(CoreId, ForwardedRequest, Request),
    Hold(Box<LockRequest>),
    Part(CoreId, Arc<OneHopTxn>),
    Transaction(CoreId, ReplyHandle, Box<Transaction>),
    Query(CoreId, ReplyHandle, Box<ShardQuery>),
    Barrier,
    Replay(u64),
    Fence(u64),
}

#[derive(Clone, Copy, Debug)]
pub struct Erased {
    pub core: CoreId,
    pub next: Cursor,
    pub keys: [u64; Kind::ALL.len()],
    pub bytes: u64,
    pub held: u64,
}

/// Defines a function for each direction. `same` lists the variants that differ only in their
/// names, as `Released = Current`. The other two blocks are the remaining match arms.
macro_rules! conversions {
    (
        $released:ident => fn $from_released:ident, $current:ident => fn $into_released:ident;
        same {
            $(
                $old:ident = $new:ident
                $(($($position:ident),+))?
                $({ $($old_field:ident = $new_field:ident),+ })?,
            )+
        }
        from_released { $($from:tt)* }
        into_released { $($into:tt)* }
    ) => {
        pub(super) fn $from_released(released: $released) -> $current {
            match released {
                $($from)*
                $(
                    $released::$old $(($($position),+))? $({ $($old_field),+ })?
                    => $current::$new $(($($position),+))? $({ $($new_field: $old_field),+ })?,
                )+
            }
        }

        pub(super) fn $into_released(current: $current) -> $released {
            match current {
                $($into)*
                $(
                    $current::$new $(($($position),+))? $({ $($new_field),+ })?
                    => $released::$old $(($($position),+))? $({ $($old_field: $new_field),+ })?,
                )+
            }
        }
    };
}

impl HasReleasedForm for CoreMessage {
    type Released = MeshMessage;

    fn from_released(released: MeshMessage) -> CoreMessage {
        current_message(released)
    }

    fn into_released(self) -> MeshMessage {
        released_message(self)
    }
}

conversions! {
    MeshMessage => fn current_message, CoreMessage => fn released_message;
    same {
        Ask = Request(a),
        Answer = Reply { ticket = handle, reply = reply },
        Notice = TraceNext,
        Noticed = TraceSample(a, b),
        Fate = TraceCompletion(a),
        Transaction = Transaction(a, b),
        Unwatch = Unwatch(a),
        Hold = Lock(a),
        Held = LockReply(a),
        Settle = Unlock(a),
        Apply = Commit(a, b),
        Release = Release(a),
        Part = Part(a),
        PartReply = PartReply(a, b),
        PartFailed = PartFailed(a, b),
        Line = Barrier(a),
        Wait = Wait(a),
        Feed = MonitorLines(a),
        Publication = Publication(a, b),
        Heard = ReceiverCount(a, b),
        Tracked = TrackNext(a),
        Cached = TrackKeys(a, b),
        Listen = TrackPrefixes(a, b),
        Stale = Invalidate(a, b, c),
        Redirected = InvalidateRedirected(a, b, c),
        RedirectLost = RedirectLost(a),
        TrimTracking = TrimTracking,
        Emptied = Flushed,
        Relieve = ReclaimMemory,
        Replay = Replay(a),
        Move = Move(a),
    }
    from_released {
        MeshMessage::Outcome(handle, outcome) => {
            CoreMessage::Outcome(handle, Box::new(current_outcome(*outcome)))
        }
        MeshMessage::Replica(message) => {
            CoreMessage::Psync(Box::new(current_psync_message(*message)))
        }
        MeshMessage::Settled { joint, reply, .. } => {
            CoreMessage::Committed { txn: joint, output: reply }
        }
        MeshMessage::Question(handle, query) => {
            CoreMessage::Query(handle, Box::new(current_query(*query)))
        }
        MeshMessage::Finding(handle, response) => {
            CoreMessage::QueryResponse(handle, Box::new(current_response(*response)))
        }
        MeshMessage::ScriptQuery(query) => {
            CoreMessage::ScriptQuery(Box::new(current_query(*query)))
        }
        MeshMessage::ScriptResponse(response) => {
            CoreMessage::ScriptResponse(Box::new(current_response(*response)))
        }
    }
    into_released {
        CoreMessage::Outcome(handle, outcome) => {
            MeshMessage::Outcome(handle, Box::new(released_outcome(*outcome)))
        }
        CoreMessage::Committed { txn, output } => {
            MeshMessage::Settled { joint: txn, reply: output, late: false }
        }
        CoreMessage::Query(handle, query) => {
            MeshMessage::Question(handle, Box::new(released_query(*query)))
        }
        CoreMessage::QueryResponse(handle, response) => {
            MeshMessage::Finding(handle, Box::new(released_response(*response)))
        }
        CoreMessage::ScriptQuery(query) => {
            MeshMessage::ScriptQuery(Box::new(released_query(*query)))
        }
        CoreMessage::ScriptResponse(response) => {
            MeshMessage::ScriptResponse(Box::new(released_response(*response)))
        }
        // The only released message that merely makes a core look at shared state.
        CoreMessage::PollJournal | CoreMessage::PollLoads => MeshMessage::Relieve,
        CoreMessage::Psync(message) => match released_psync_message(*message) {
            Some(released) => MeshMessage::Replica(Box::new(released)),
            None => MeshMessage::Relieve,
        },
        CoreMessage::ReplyPieces(handle, pieces) => {
            let response = released_response(CoreResponse::Reply(pieces.concat()));
            MeshMessage::Finding(handle, Box::new(response))
        }
        CoreMessage::Taken => unreachable!("a batch that is sent has no such placeholder"),
    }
}

conversions! {
    ShardQuery => fn current_query, CoreQuery => fn released_query;
    same {
        Run = Run(a, b),
        Stats = Stats,
        ResetStats = ResetStats,
        Watch = Watch(a),
        Pack = Pack { keys = keys, holds = locks },
        LetGo = RemoveUnchanged(a),
        Pin = Pin(a),
        ChangeLibraries = ChangeLibraries(a),
        KillScript = KillScript { functions = functions },
        RunningScript = RunningScript,
        Ping = Ping,
        Sync = Sync,
        Clients = Clients(a),
        Kill = Kill(a, b),
        Unblock = Unblock(a, b),
        EndWait = EndWait { home = conn_core, ticket = handle, ending = reason },
        Slowlog = Slowlog { count_max = count_max },
        HotKeys = HotKeys { count_max = count_max },
        BigKeys = BigKeys { count_max = count_max },
        Traces = Traces,
        SlowlogLen = SlowlogLen,
        SlowlogReset = SlowlogReset,
        OpenListeners = OpenListeners(a),
        CloseListeners = CloseListeners,
        Settings = Settings(a),
        Users = Users,
        Pause = Pause { until_ns = until_ns, writes_only = writes_only },
        Latency = Latency,
        LatencyReset = LatencyReset(a),
        Monitored = StartMonitorFeed,
        KeysInSlot = KeysInSlot { slot = slot, count_max = count_max },
        CountInSlot = CountInSlot(a),
        DebugObject = DebugObject(a, b),
        Sleep = Sleep { ns = ns },
        ActiveExpire = ActiveExpire(a),
        DebugInScripts = DebugInScripts(a),
        Digest = Digest,
        DigestValues = DigestValues(a, b),
        Reload = Reload,
        Populate = Populate(a),
        Standing = ReplicationStatus,
        Listened = SubscribedNames { space = kind, pattern = pattern },
        Index = Index(a),
        FindClient = FindClient(a),
        DropStores = DropStores(a),
        Erase = Erase { db = db, prefix = prefix, places = cursors },
        Listen = TrackPrefixes(a, b),
        Listeners = SubscriberCounts { space = kind, names = names },
    }
    from_released {
        ShardQuery::Pause { until_ns: 0, .. } => CoreQuery::Unpause,
        ShardQuery::Run(request, _) if has_action(&request, Action::ReadSink) => {
            CoreQuery::ReadSink { db: request.db, cursor: request.args().get(0).to_vec() }
        }
        ShardQuery::Run(request, _) if has_action(&request, ERASE) => {
            let args = request.args();
            CoreQuery::EraseStores(StoreErasure {
                db: request.db,
                prefix: args.get(0).to_vec(),
                may_write_all_keys: args.get(1) == [1],
                position: args.get(2).to_vec(),
            })
        }
    }
    into_released {
        CoreQuery::Unpause => ShardQuery::Pause { until_ns: 0, writes_only: false },
        // These only report, and a program that reads the mesh can do without them.
        CoreQuery::CacheCounts(_)
        | CoreQuery::ClearLargeCommands(_)
        | CoreQuery::CountSlotsOf(_)
        | CoreQuery::KeyCosts(_)
        | CoreQuery::LargeCommands(_) => ShardQuery::Ping,
        // No release has a message for it, and it changes no key.
        CoreQuery::FollowErasure(_) => ShardQuery::Ping,
        // Its response then makes the command fail.
        CoreQuery::Invalidate(_) => ShardQuery::Ping,
        // The loads then time out.
        CoreQuery::Loads(_) => ShardQuery::Ping,
        CoreQuery::ReadSink { db, cursor } => run(Action::ReadSink, db, &[&cursor]),
        CoreQuery::EraseStores(step) => {
            let flag = [u8::from(step.may_write_all_keys)];
            run(ERASE, step.db, &[&step.prefix, &flag, &step.position])
        }
    }
}

const ERASE: Action = Action::Namespace(NamespaceAction::Erase);

fn has_action(request: &Request, action: Action) -> bool {
    properties_of(request.command).action == action
}

/// The released form of a query that has no variant: a request with private arguments.
fn run(action: Action, db: Db, args: &[&[u8]]) -> ShardQuery {
    let command = (0..COMMANDS_BY_NUMBER.len() as u16)
        .find(|command| properties_of(*command).action == action)
        .expect("a command has this action");
    ShardQuery::Run(
        Request::of(command, db, Proto::Resp2, args.iter().copied()),
        0,
    )
}

conversions! {
    ShardResponse => fn current_response, CoreResponse => fn released_response;
    same {
        Part = Part { bytes = bytes, keys = keys, ns = ns },
        Stats = Stats(a),
        Clients = Clients(a),
        Waits = BlockedOn(a, b),
        Killed = Killed(a),
        Slowlog = Slowlog(a),
        HotKeys = HotKeys(a),
        BigKeys = BigKeys(a),
        Traces = Traces(a),
        Latency = Latency(a),
        Keys = Keys(a),
        Pinned = Pinned(a, b),
        Running = Running(a),
        Killing = ScriptKilled(a),
        Packed = Packed(a, b),
        Stayed = NotRemoved(a),
        Watched = Watched(a),
        Count = Count(a),
        Index = Index { result = result, busy_ns = busy_ns },
        Client = Client(a),
        Counts = Counts(a),
        Failed = Failed(a),
        Standing = ReplicationStatus(a),
        Busy = Busy,
        Done = Done,
    }
    from_released {
        ShardResponse::Reply { bytes, .. } => CoreResponse::Reply(bytes),
        ShardResponse::Erased(erased) => {
            let Erased { core, next, keys, bytes, held } = *erased;
            let erased = KeysErased {
                core, next, keys, documents: 0, filters: 0, bytes, locked: held,
            };
            CoreResponse::KeysErased(Box::new(erased))
        }
    }
    into_released {
        CoreResponse::Reply(bytes) => ShardResponse::Reply { bytes, keys: 0 },
        // They are offered again later.
        CoreResponse::Misses(_) => ShardResponse::Done,
        CoreResponse::KeysErased(erased) => {
            let KeysErased { core, next, keys, bytes, locked, .. } = *erased;
            ShardResponse::Erased(Box::new(Erased { core, next, keys, bytes, held: locked }))
        }
        CoreResponse::StoresErased(StoresErased { next, counts }) => {
            let counts = counts.into_iter().flat_map(u64::to_le_bytes).collect();
            ShardResponse::Keys(vec![next, counts])
        }
        CoreResponse::Invalidated(_)
        | CoreResponse::KeyCosts(_)
        | CoreResponse::LargeCommands(_) => ShardResponse::Done,
        CoreResponse::SinkPage(page) => {
            ShardResponse::Reply { bytes: page.encode(Vec::new()), keys: 0 }
        }
    }
}

conversions! {
    Waiter => fn current_task, ShardTask => fn released_waiter;
    same {
        Own = Blocking(a, b, c, d),
        Ask = Request(a, b, c),
        Hold = Lock(a),
        Part = Part(a, b),
        Transaction = Transaction(a, b, c),
        Barrier = Barrier,
        Replay = Replay(a),
        Fence = Fence(a),
    }
    from_released {
        Waiter::Query(from, handle, query) => {
            ShardTask::Query(from, handle, Box::new(current_query(*query)))
        }
    }
    into_released {
        ShardTask::Query(from, handle, query) => {
            Waiter::Query(from, handle, Box::new(released_query(*query)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::message::MessageBatch;

    const HANDLE: ReplyHandle = ReplyHandle {
        conn: ConnId {
            index: 3,
            generation: 1,
        },
        sequence: 7,
    };

    #[test]
    fn a_batch_returns_the_released_messages_that_were_put() {
        let mut batch = MessageBatch::default();
        batch.put(MeshMessage::Heard(HANDLE, 5));
        batch.put_answer(HANDLE, |out| out.extend_from_slice(b"+OK"));
        batch.put(MeshMessage::Question(
            HANDLE,
            Box::new(ShardQuery::Standing),
        ));
        let items = batch.take_items();
        let [
            MeshMessage::Heard(HANDLE, 5),
            MeshMessage::Answer {
                ticket: HANDLE,
                reply,
            },
            MeshMessage::Question(HANDLE, query),
        ] = &items[..]
        else {
            panic!("a message has changed");
        };
        assert_eq!(batch.bytes(reply), b"+OK");
        assert!(matches!(**query, ShardQuery::Standing));
    }

    #[test]
    fn queries_without_a_released_variant_survive_the_conversion() {
        let erasure = StoreErasure {
            db: Db(2),
            prefix: b"user:".to_vec(),
            may_write_all_keys: true,
            position: b"position".to_vec(),
        };
        let read_sink = CoreQuery::ReadSink {
            db: Db(1),
            cursor: b"cursor".to_vec(),
        };
        for query in [
            CoreQuery::EraseStores(erasure),
            read_sink,
            CoreQuery::Unpause,
        ] {
            let converted = current_query(released_query(query.clone()));
            assert_eq!(format!("{converted:?}"), format!("{query:?}"));
        }
    }
}
