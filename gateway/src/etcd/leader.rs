//! The `hasleader` metadata, with which a client asks to be told at once that this node has no
//! leader, so that it can try another.

use super::error::NO_LEADER;
use crate::answer;
use crate::pool::Pool;
use axum::http::HeaderMap;
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// How long a known leader is assumed to stay.
const LEADER_TTL: Duration = Duration::from_millis(250);

/// A stream outlasts an election, and ends after this long without a leader.
const STREAM_GRACE: Duration = Duration::from_secs(3);
const STREAM_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Tracks whether this node knows a leader.
pub(super) struct Leader {
    pool: Pool,
    /// The last answer, and when it was requested. The lock makes concurrent calls share one
    /// request.
    last: Mutex<Option<(Known, Instant)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    Standalone,
    Leader,
    NoLeader,
}

/// The JSON gateway takes the metadata with or without its usual prefix.
pub(super) fn is_required(headers: &HeaderMap) -> bool {
    ["hasleader", "grpc-metadata-hasleader"]
        .into_iter()
        .any(|name| headers.get(name).is_some_and(|value| value == "true"))
}

impl Leader {
    pub(super) fn new(pool: Pool) -> Leader {
        Leader {
            pool,
            last: Mutex::default(),
        }
    }

    pub(super) async fn require(&self) -> Result<(), Status> {
        if self.known().await == Known::NoLeader {
            Err(Status::unavailable(NO_LEADER))
        } else {
            Ok(())
        }
    }

    /// Returns once a stream that requires a leader must end.
    pub(super) async fn lost(&self) -> Status {
        let mut seen = Instant::now();
        while seen.elapsed() < STREAM_GRACE {
            sleep(STREAM_CHECK_INTERVAL).await;
            match self.known().await {
                Known::Standalone => std::future::pending().await,
                Known::Leader => seen = Instant::now(),
                Known::NoLeader => {}
            }
        }
        Status::unavailable(NO_LEADER)
    }

    async fn known(&self) -> Known {
        #[derive(Deserialize)]
        struct ReplicaSet {
            leader: Option<String>,
        }
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        match *last {
            Some((known, at)) if known == Known::Standalone || at >= asked => return known,
            Some((Known::Leader, at)) if at + LEADER_TTL > asked => return Known::Leader,
            _ => {}
        }
        let at = Instant::now();
        let known = match Box::pin(self.pool.ask_as_gateway(&["GATEWAY", "REPLICASET"]))
            .await
            .and_then(answer::bytes)
        {
            Ok(None) => Known::Standalone,
            Ok(Some(json))
                if serde_json::from_slice::<ReplicaSet>(&json)
                    .is_ok_and(|set| set.leader.is_some()) =>
            {
                Known::Leader
            }
            _ => Known::NoLeader,
        };
        last.insert((known, at)).0
    }
}
