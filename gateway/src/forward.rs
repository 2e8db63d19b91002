//! Routing of calls to the leader of a replica set.
//!
//! A connection reaches the node that led when it was opened, and is retired when that node refuses
//! a command because it no longer leads. A call is repeated only if it provably did not execute. A
//! lost connection or a timeout is reported to the caller.

use crate::pool::PoolError;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::error::cause;
use wire::{Code, Value};

/// How long a call waits for a leader.
const LEADER_WAIT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Commands about the node that received the request.
const LOCAL_COMMANDS: &[&str] = &[
    "BGSAVE",
    "BIGKEYS",
    "CLIENT",
    "COMMAND",
    "CONFIG",
    "GATEWAY",
    "HOTKEYS",
    "INFO",
    "LASTSAVE",
    "LATENCY",
    "REPLICASET",
    "ROLE",
    "SAVE",
    "SHUTDOWN",
    "SLOWLOG",
];

type Replies = Result<Vec<Value>, PoolError>;

/// Whether a command must run on this node even if another one leads.
pub(crate) fn is_local<W: AsRef<[u8]>>(args: &[W]) -> bool {
    args.first().is_some_and(|name| {
        LOCAL_COMMANDS
            .iter()
            .any(|local| local.as_bytes().eq_ignore_ascii_case(name.as_ref()))
    })
}

/// A script can write and then return any error, so no reply proves that it did not run.
pub(crate) fn is_script<W: AsRef<[u8]>>(args: &[W]) -> bool {
    args.first().is_some_and(|name| {
        ["EVAL", "EVALSHA", "FCALL"]
            .iter()
            .any(|each| each.as_bytes().eq_ignore_ascii_case(name.as_ref()))
    })
}

/// Repeats `attempt` until a leader takes it. Its replies must exclude the preamble.
pub(crate) async fn on_leader<F: Future<Output = Replies>>(
    deadline: Instant,
    attempt: impl Fn() -> F,
) -> Replies {
    let deadline = deadline.min(Instant::now() + LEADER_WAIT);
    loop {
        let replies = attempt().await;
        if !may_repeat(&replies) {
            return replies;
        }
        sleep(RETRY_DELAY).await;
        if Instant::now() >= deadline {
            return Err(PoolError::Refused(
                "CLUSTERDOWN no leader is reachable; the request was not executed".to_owned(),
            ));
        }
    }
}

/// Whether the node that sent these replies is not serving as leader.
pub(crate) fn is_from_follower(replies: &Replies) -> bool {
    replies.iter().flatten().any(is_follower_error)
}

fn may_repeat(result: &Replies) -> bool {
    match result.as_deref() {
        Err(PoolError::Away) => true,
        Err(PoolError::Refused(error)) => is_not_leader(error),
        Err(_) | Ok([]) => false,
        // Only `Pool::ask_as_one` sends transactions, and its call consists of exactly one.
        Ok([.., Value::Error(error)]) if Code::of(error) == Code::ExecAbort => {
            is_from_follower(result)
        }
        Ok(replies) => replies.iter().all(is_follower_error),
    }
}

fn is_follower_error(reply: &Value) -> bool {
    matches!(reply, Value::Error(error) if is_not_leader(error))
}

fn is_not_leader(error: &str) -> bool {
    matches!(
        Code::of(cause(error)),
        Code::ReadOnly | Code::ClusterDown | Code::Loading
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_that_did_not_execute_are_repeated() {
        let reply = |text: &str| {
            text.strip_prefix('-')
                .map_or(Value::Status(text.to_owned()), |error| {
                    Value::Error(error.to_owned())
                })
        };
        for (replies, expected) in [
            ("-READONLY follower", true),
            ("-CLUSTERDOWN no leader,-LOADING data", true),
            (
                "OK,QUEUED,-READONLY follower,-EXECABORT previous errors",
                true,
            ),
            (
                "OK,QUEUED,-EXECABORT Transaction discarded because of: READONLY follower",
                true,
            ),
            ("OK,-READONLY follower", false),
            ("-CLUSTERDOWN no leader,OK", false),
            ("OK,-NOPERM key,-EXECABORT previous errors", false),
            ("-WRONGTYPE key", false),
        ] {
            assert_eq!(
                may_repeat(&Ok(replies.split(',').map(reply).collect())),
                expected,
                "{replies}"
            );
        }
        assert!(
            may_repeat(&Err(PoolError::Away))
                && !may_repeat(&Err(PoolError::Lost))
                && !may_repeat(&Err(PoolError::Late))
        );
    }
}
