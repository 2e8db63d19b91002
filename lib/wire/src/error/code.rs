//! Error codes: the first word of an error reply.

/// The codes on which our own clients act.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    // Redirects and availability
    /// Another node owns the slot; see [`Redirect`](super::Redirect).
    Moved,
    /// Another node serves this one request. Only Redis Cluster sends it.
    Ask,
    /// The keys do not have one owner.
    CrossSlot,
    /// The node is a follower or replica.
    ReadOnly,
    /// No leader is known or reachable.
    ClusterDown,
    /// A replica has lost its primary.
    MasterDown,
    /// Too few replicas are connected for a write.
    NoReplicas,
    /// The node is recovering its data.
    Loading,
    /// A script has exceeded its time limit.
    Busy,
    /// A temporary condition, such as a moving partition.
    TryAgain,
    /// A blocked command was ended by the server.
    Unblocked,
    /// The command exceeded its time limit.
    Timeout,
    /// The command may or may not have run.
    Unknown,

    // Access
    /// The connection has not logged in.
    NoAuth,
    /// The credentials are invalid.
    WrongPass,
    /// The user lacks a permission.
    NoPerm,
    /// Protected mode rejects the connection.
    Denied,
    /// There were too many failed logins.
    Locked,

    // Limits
    /// The memory limit or a quota is reached.
    OutOfMemory,
    /// The disk is full or has failed.
    Misconf,
    /// A rate limit or a tenant's share is exceeded.
    Limit,
    /// The request or its result exceeds a size limit.
    TooLarge,

    // Data commands
    /// An error without a code of its own.
    Generic,
    /// The key has another type.
    WrongType,
    /// The key already exists.
    BusyKey,
    /// The transaction was discarded.
    ExecAbort,
    /// The sink does not exist.
    NoSink,

    // Coordination
    /// The revision is no longer available.
    Compacted,
    /// The revision does not exist yet.
    FutureRevision,
    /// The key does not exist.
    NoKey,
    /// The key is empty.
    EmptyKey,
    /// A transaction writes a key twice.
    DuplicateKey,
    /// A transaction has too many operations.
    TooManyOperations,
    /// A put both keeps and sets the value.
    ValueProvided,
    /// A put both keeps and sets the lease.
    LeaseProvided,
    /// The lease does not exist.
    NoLease,
    /// The lease ID is taken.
    LeaseExists,
    /// The lease's time to live is too long.
    LeaseTtl,
    /// The caller does not lead the election.
    NotElected,
    /// A counter would leave its bounds.
    Bounds,
    /// A large delete has not finished.
    Incomplete,
    /// An import makes the keys read-only.
    Importing,
    /// An import does not continue from the stored position.
    Diverged,

    // Jobs and state machines
    /// The job does not exist.
    NoJob,
    /// The worker no longer holds the job.
    Stale,
    /// A state machine request is invalid.
    BadRequest,
    /// A concurrent change violates a precondition.
    Conflict,
    /// The state machine does not exist.
    MachineNotFound,
    /// The version has another definition.
    MachineVersionExists,
    /// The machine has too many versions.
    MachineVersionLimit,
    /// The instance does not exist.
    InstanceNotFound,
    /// The instance ID is taken.
    InstanceExists,
    /// The state has no transition for the event.
    InvalidTransition,
    /// No guard allows the transition.
    GuardFailed,

    // SQL transactions
    /// The transaction was aborted.
    Aborted,
    /// An undecided commit is in the way.
    Pending,
    /// Timestamps must be reserved first.
    NoClock,
    /// The lock request would deadlock.
    Deadlock,
    /// The lock is held, and the request may not wait.
    NoWait,

    /// Any other first word. A script can return any text.
    Other,
}

impl Code {
    /// The code of an error's text, which has no leading `-`.
    pub fn of(text: &str) -> Code {
        Code::named(split(text).0.as_bytes())
    }

    /// The code of an encoded reply. `None` unless that is an error.
    pub fn of_reply(reply: &[u8]) -> Option<Code> {
        first_word(reply).map(Code::named)
    }

    fn named(word: &[u8]) -> Code {
        match word {
            b"MOVED" => Code::Moved,
            b"ASK" => Code::Ask,
            b"CROSSSLOT" => Code::CrossSlot,
            b"READONLY" => Code::ReadOnly,
            b"CLUSTERDOWN" => Code::ClusterDown,
            b"MASTERDOWN" => Code::MasterDown,
            b"NOREPLICAS" => Code::NoReplicas,
            b"LOADING" => Code::Loading,
            b"BUSY" => Code::Busy,
            b"TRYAGAIN" => Code::TryAgain,
            b"UNBLOCKED" => Code::Unblocked,
            b"TIMEOUT" => Code::Timeout,
            b"UNKNOWN" => Code::Unknown,
            b"NOAUTH" => Code::NoAuth,
            b"WRONGPASS" => Code::WrongPass,
            b"NOPERM" => Code::NoPerm,
            b"DENIED" => Code::Denied,
            b"LOCKED" => Code::Locked,
            b"OOM" => Code::OutOfMemory,
            b"MISCONF" => Code::Misconf,
            b"LIMIT" => Code::Limit,
            b"TOOLARGE" => Code::TooLarge,
            b"ERR" => Code::Generic,
            b"WRONGTYPE" => Code::WrongType,
            b"BUSYKEY" => Code::BusyKey,
            b"EXECABORT" => Code::ExecAbort,
            b"NOSINK" => Code::NoSink,
            b"COMPACTED" => Code::Compacted,
            b"FUTUREREV" => Code::FutureRevision,
            b"NOKEY" => Code::NoKey,
            b"EMPTYKEY" => Code::EmptyKey,
            b"DUPLICATEKEY" => Code::DuplicateKey,
            b"TOOMANYOPS" => Code::TooManyOperations,
            b"VALUEPROVIDED" => Code::ValueProvided,
            b"LEASEPROVIDED" => Code::LeaseProvided,
            b"NOLEASE" => Code::NoLease,
            b"LEASEEXISTS" => Code::LeaseExists,
            b"LEASETTL" => Code::LeaseTtl,
            b"NOTELECTED" => Code::NotElected,
            b"BOUNDS" => Code::Bounds,
            b"INCOMPLETE" => Code::Incomplete,
            b"IMPORTING" => Code::Importing,
            b"DIVERGED" => Code::Diverged,
            b"NOJOB" => Code::NoJob,
            b"STALE" => Code::Stale,
            b"BAD_REQUEST" => Code::BadRequest,
            b"CONFLICT" => Code::Conflict,
            b"MACHINE_NOT_FOUND" => Code::MachineNotFound,
            b"MACHINE_VERSION_EXISTS" => Code::MachineVersionExists,
            b"MACHINE_VERSION_LIMIT_EXCEEDED" => Code::MachineVersionLimit,
            b"INSTANCE_NOT_FOUND" => Code::InstanceNotFound,
            b"INSTANCE_EXISTS" => Code::InstanceExists,
            b"INVALID_TRANSITION" => Code::InvalidTransition,
            b"GUARD_FAILED" => Code::GuardFailed,
            b"ABORTED" => Code::Aborted,
            b"PENDING" => Code::Pending,
            b"NOCLOCK" => Code::NoClock,
            b"DEADLOCK" => Code::Deadlock,
            b"NOWAIT" => Code::NoWait,
            _ => Code::Other,
        }
    }
}

/// Splits an error's text into its code and its message. A single word serves as both.
pub fn split(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, text))
}

/// The code of an encoded reply, as sent. `None` unless the reply is an error.
pub fn first_word(reply: &[u8]) -> Option<&[u8]> {
    let text = reply.strip_prefix(b"-")?;
    text.split(|byte| matches!(byte, b' ' | b'\r')).next()
}
