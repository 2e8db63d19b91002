//! The replica set as etcd clients see it: response headers, the member list, status and health.

use super::VERSION;
use super::error::Error;
use crate::answer;
use crate::caller::TlsInfo;
use crate::pool::{Pool, PoolError};
use crate::store::pb::alarm_request::AlarmAction;
use crate::store::{Store, pb};
use axum::http::header::HOST;
use axum::http::request::Parts;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tonic::Status;

/// How long the IDs and the term in response headers are cached.
const HEADER_TTL: Duration = Duration::from_secs(1);

const DEFAULT_NAMESPACE: &str = "0";

/// The cluster ID, member ID and term of a standalone server.
const STANDALONE: pb::ResponseHeader = pb::ResponseHeader {
    cluster_id: 1,
    member_id: 1,
    raft_term: 1,
    revision: 0,
};

/// Reads the state of the replica set from this node.
pub(super) struct Members {
    pool: Pool,
    header: Mutex<(pb::ResponseHeader, Option<Instant>)>,
}

/// The reply to `GATEWAY REPLICASET`. IDs are hexadecimal.
#[derive(Deserialize)]
struct ReplicaSet {
    cluster_id: String,
    id: String,
    role: String,
    term: u64,
    leader: Option<String>,
    commit_index: u64,
    applied_index: u64,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    id: String,
    role: String,
    peer_address: String,
    client_address: String,
    ports: HashMap<String, u16>,
}

impl Members {
    pub(super) fn new(pool: Pool) -> Members {
        Members {
            pool,
            header: Mutex::default(),
        }
    }

    pub(super) async fn header(&self, revision: i64) -> Option<pb::ResponseHeader> {
        let cached = || *self.header.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut header, fetched) = cached();
        if header != STANDALONE
            && fetched.is_none_or(|fetched| fetched.elapsed() > HEADER_TTL)
            && Box::pin(self.fetch()).await.is_ok()
        {
            header = cached().0;
        }
        Some(pb::ResponseHeader { revision, ..header })
    }

    /// Returns `None` for a standalone server. Refreshes the cached header.
    async fn fetch(&self) -> Result<Option<ReplicaSet>, PoolError> {
        let json = answer::bytes(self.pool.ask_as_gateway(&["GATEWAY", "REPLICASET"]).await?)?;
        let set = json
            .map(|json| serde_json::from_slice::<ReplicaSet>(&json))
            .transpose()
            .map_err(|_| PoolError::Odd)?;
        let header = set.as_ref().map_or(STANDALONE, |set| pb::ResponseHeader {
            cluster_id: numeric_id(&set.cluster_id),
            member_id: numeric_id(&set.id),
            raft_term: set.term,
            revision: 0,
        });
        *self.header.lock().unwrap_or_else(PoisonError::into_inner) =
            (header, (header.cluster_id != 0).then(Instant::now));
        Ok(set)
    }

    /// Needs no credentials, because clients discover the endpoints before they authenticate.
    pub(super) async fn list(&self, request: &Parts) -> Result<pb::MemberListResponse, Error> {
        let scheme = if request
            .extensions
            .get::<TlsInfo>()
            .is_some_and(|tls| tls.is_tls)
        {
            "https"
        } else {
            "http"
        };
        let describe = |member: Member| {
            let host = member
                .client_address
                .rsplit_once(':')
                .map_or(&*member.client_address, |(host, _)| host);
            pb::Member {
                id: numeric_id(&member.id),
                peer_ur_ls: vec![match member.peer_address.strip_prefix("unix:/") {
                    Some(path) => format!("unix:///{path}"),
                    None => format!("tcp://{}", member.peer_address),
                }],
                client_ur_ls: member
                    .ports
                    .get("etcd")
                    .map(|port| format!("{scheme}://{host}:{port}"))
                    .into_iter()
                    .collect(),
                is_learner: member.role == "learner",
                name: member.client_address,
            }
        };
        let members = match self.fetch().await? {
            Some(set) => set.members.into_iter().map(describe).collect(),
            None => {
                // The address that this client used is one that it can reach.
                let authority = request.uri.authority().map(|authority| authority.as_str());
                let url = authority
                    .or_else(|| request.headers.get(HOST)?.to_str().ok())
                    .map(|host| format!("{scheme}://{host}"));
                vec![pb::Member {
                    id: STANDALONE.member_id,
                    name: "default".to_owned(),
                    client_ur_ls: url.into_iter().collect(),
                    ..Default::default()
                }]
            }
        };
        Ok(pb::MemberListResponse {
            header: None,
            members,
        })
    }

    pub(super) async fn status(&self, store: Store) -> Result<pb::StatusResponse, Error> {
        let status = store.status().await?;
        let alarm = self.alarm(store.namespace()).await?;
        let standalone = pb::StatusResponse {
            header: pb::header(status.revision),
            version: VERSION.to_owned(),
            db_size: status.bytes,
            db_size_in_use: status.bytes,
            errors: alarm
                .map(|alarm| format!("memberID:{} alarm:NOSPACE ", alarm.member_id))
                .into_iter()
                .collect(),
            leader: STANDALONE.member_id,
            raft_term: STANDALONE.raft_term,
            ..Default::default()
        };
        let Some(set) = self.fetch().await? else {
            return Ok(standalone);
        };
        Ok(pb::StatusResponse {
            leader: set.leader.as_deref().map_or(0, numeric_id),
            raft_term: set.term,
            raft_index: set.commit_index,
            raft_applied_index: set.applied_index,
            is_learner: set.role == "learner",
            ..standalone
        })
    }

    pub(super) async fn check_voter(&self) -> Result<(), String> {
        let set = self.fetch().await.map_err(|error| error.to_string())?;
        if set.is_some_and(|set| set.role == "learner") {
            Err("this member is a learner".to_owned())
        } else {
            Ok(())
        }
    }

    /// Fails with the reason unless this node is ready and knows a leader.
    pub(super) async fn check_health(&self) -> Result<(), String> {
        if self
            .fetch()
            .await
            .map_err(|error| error.to_string())?
            .is_some_and(|set| set.leader.is_none())
        {
            return Err("RAFT NO LEADER".to_owned());
        }
        let state = self
            .pool
            .ask_as_gateway(&["GATEWAY", "STATE"])
            .await
            .and_then(answer::text)
            .map_err(|error| error.to_string())?;
        if state == "OK" { Ok(()) } else { Err(state) }
    }

    /// Fails with etcd's reason while the default namespace has an alarm, unless the URL's `query`
    /// excludes it.
    pub(super) async fn check_alarms(&self, query: Option<&str>) -> Result<(), String> {
        let is_excluded = query
            .unwrap_or_default()
            .split('&')
            .any(|parameter| parameter == "exclude=NOSPACE");
        let alarm = if is_excluded {
            None
        } else {
            self.alarm(DEFAULT_NAMESPACE)
                .await
                .map_err(|error| error.to_string())?
        };
        alarm.map_or(Ok(()), |_| Err("ALARM NOSPACE".to_owned()))
    }

    /// Needs no credentials, so it covers only the default namespace. An alarm ends by itself when
    /// memory is freed.
    pub(super) async fn alarms(
        &self,
        request: pb::AlarmRequest,
    ) -> Result<pb::AlarmResponse, Error> {
        let alarms = Vec::from_iter(self.alarm(DEFAULT_NAMESPACE).await?);
        match request.action() {
            AlarmAction::Activate => {
                Err(Status::unimplemented("Corewheel raises alarms only by itself").into())
            }
            AlarmAction::Deactivate if !alarms.is_empty() => Err(Status::failed_precondition(
                "memory is still full; the alarm ends by itself when memory is freed",
            )
            .into()),
            AlarmAction::Get | AlarmAction::Deactivate => Ok(pb::AlarmResponse {
                header: None,
                alarms,
            }),
        }
    }

    /// `NOSPACE`, while writes to the namespace are refused for lack of memory.
    async fn alarm(&self, namespace: &str) -> Result<Option<pb::AlarmMember>, PoolError> {
        if answer::integer(
            self.pool
                .ask_as_gateway(&["GATEWAY", "FULL", namespace])
                .await?,
        )? == 0
        {
            return Ok(None);
        }
        let member_id = self.header(0).await.unwrap_or_default().member_id;
        Ok(Some(pb::AlarmMember {
            member_id,
            alarm: pb::AlarmType::Nospace.into(),
        }))
    }
}

/// The low 64 bits of a hexadecimal ID.
fn numeric_id(id: &str) -> u64 {
    u128::from_str_radix(id, 16).unwrap_or_default() as u64
}
