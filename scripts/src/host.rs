//! What a script needs from the server around it: its commands, its log, its clock, its patience.

/// The server, as a script sees it while it runs. Lent for one [`run`](crate::Runtime::run) or [`resume`](crate::Run::resume) at a time.
pub trait Host {
    /// Runs a command and appends its reply to `reply`, in RESP3 where `resp3` says so and in RESP2 otherwise.
    ///
    /// A reply that begins with `-` is an error: `redis.call` raises it, `redis.pcall` returns it. That also holds for what the host
    /// refuses a script (`-ERR This Redis command is not allowed from script`).
    fn call(&mut self, words: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) -> Answer;

    /// Whether the script's user may run this command; `None` if there is no such command.
    fn permits(&mut self, words: &[&[u8]]) -> Option<bool>;

    /// Whether [`Host::permits`] returned `None` for a known command because of its argument count.
    fn has_wrong_arity(&mut self, _words: &[&[u8]]) -> bool {
        false
    }

    /// A line that the script wrote to the server's log. Text may be anything.
    fn log(&mut self, level: Level, text: &[u8]);

    /// Seconds of some clock that goes on during the script, for `os.clock`.
    fn clock_seconds(&mut self) -> f64;

    /// Asked after every [`PULSE_INSTRUCTIONS`](crate::PULSE_INSTRUCTIONS) of the script, which take in the order of 0.1 ms.
    fn pulse(&mut self) -> Pulse;
}

/// What a host makes of a script's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Done; the reply is written.
    Done,
    /// Not now. The script is suspended, and asks again with the same words when it is resumed. Nothing was written to the reply.
    Later,
    /// Neither now nor later: the script ends here, whatever it does to catch errors.
    Kill,
}

/// Whether a script goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pulse {
    /// At once.
    Go,
    /// When it is resumed.
    Suspend,
    /// Not any more: it ends here, whatever it does to catch errors.
    Kill,
}

/// How much a line in the log matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// `redis.LOG_DEBUG`
    Debug,
    /// `redis.LOG_VERBOSE`
    Verbose,
    /// `redis.LOG_NOTICE`
    Notice,
    /// `redis.LOG_WARNING`
    Warning,
}
