//! The Service for Redis clients that know neither Sentinel nor Cluster.
//!
//! It selects the first group's leader by pod name. One request therefore moves it, and it never
//! selects two pods, as it could with a label on each leader.
//!
//! A former leader closes its connections, but clients that reconnect before the Service has moved
//! reach it again, and would get `READONLY` errors for as long as they stay. So the operator closes
//! those too, shortly after the move. An annotation of the Service remembers that this is due.

use crate::kubernetes::{Kubernetes, Manifest, annotation, label};
use crate::resource::{CLUSTER_LABEL, Cluster};
use crate::state::State;
use crate::step::Step;
use crate::{manifests, pod};
use anyhow::Result;
use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;

/// The StatefulSet controller sets it.
const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const MOVE_ANNOTATION: &str = "corewheel.io/last-move";
/// The time that the nodes get to route by a new selector.
const PROPAGATION_SECONDS: u64 = 3;

#[derive(Default)]
pub(crate) enum LeaderService {
    #[default]
    Absent,
    /// Something else has its name, which earlier operators left free. The cluster does without.
    Foreign,
    Selects {
        pod: String,
        /// `None` once the former leaders' clients are disconnected.
        last_move: Option<Move>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Move {
    from: BTreeSet<String>,
    unix_seconds: i64,
}

fn name(cluster: &Cluster) -> String {
    cluster.child("leader")
}

pub(crate) async fn observe(kube: &Kubernetes, cluster: &Cluster) -> Result<LeaderService> {
    let Some(service) = kube.api::<Service>().get_opt(&name(cluster)).await? else {
        return Ok(LeaderService::Absent);
    };
    if label(&service.metadata, CLUSTER_LABEL) != Some(&cluster.name) {
        return Ok(LeaderService::Foreign);
    }
    let last_move = annotation(&service.metadata, MOVE_ANNOTATION)
        .and_then(|text| serde_json::from_str(text).ok());
    let pod = service
        .spec
        .and_then(|spec| spec.selector?.remove(POD_NAME_LABEL));
    Ok(LeaderService::Selects {
        pod: pod.unwrap_or_default(),
        last_move,
    })
}

pub(crate) fn manifest(cluster: &Cluster, state: &State) -> Option<Manifest> {
    let pod = match &state.leader_service {
        LeaderService::Absent => cluster.pod_name(0, cluster.first_copy()),
        LeaderService::Foreign => return None,
        LeaderService::Selects { pod, .. } => pod.clone(),
    };
    let spec = ServiceSpec {
        selector: Some(pod::labels(cluster, None)),
        ..manifests::service_spec(cluster)
    };
    let mut manifest = manifests::finish(Service {
        metadata: manifests::owned(cluster, name(cluster)),
        spec: Some(spec),
        status: None,
    });
    // The digest omits the pod, because only `follow_leader` changes it.
    manifest.json["spec"]["selector"][POD_NAME_LABEL] = json!(pod);
    Some(manifest)
}

/// Leaves the Service as it is while no leader is known, since the operator may merely be cut off.
pub(crate) fn follow_leader(state: &State, now: Timestamp) -> Option<Step> {
    let LeaderService::Selects { pod, last_move } = &state.leader_service else {
        return None;
    };
    let (leader, _) = state.groups[0].leader()?;
    if leader.name != *pod {
        let earlier = last_move.iter().flat_map(|earlier| &earlier.from);
        let from = earlier.chain([pod]).filter(|name| **name != leader.name);
        return Some(Step::SelectLeader {
            pod: leader.name.clone(),
            record: Move {
                from: from.cloned().collect(),
                unix_seconds: now.as_second(),
            },
        });
    }
    let last_move = last_move.as_ref()?;
    // A clock that was set back must not postpone this.
    let age_seconds = now.as_second().abs_diff(last_move.unix_seconds);
    (age_seconds > PROPAGATION_SECONDS).then(|| Step::DisconnectClients(last_move.from.clone()))
}

pub(crate) async fn select(
    kube: &Kubernetes,
    cluster: &Cluster,
    pod: &str,
    record: &Move,
) -> Result<()> {
    let change = json!({
        "metadata": { "annotations": { MOVE_ANNOTATION: serde_json::to_string(record)? } },
        "spec": { "selector": { POD_NAME_LABEL: pod } },
    });
    patch(kube, cluster, change).await
}

/// Spares subscribers, which any member serves, and cluster clients, which use other ports.
pub(crate) async fn disconnect_clients(
    kube: &Kubernetes,
    cluster: &Cluster,
    state: &State,
    pods: &BTreeSet<String>,
) -> Result<()> {
    let members = state.groups[0].members.iter();
    let reachable = members.filter(|member| pods.contains(&member.name) && member.report.is_some());
    for endpoint in reachable.filter_map(|member| member.endpoint.as_ref()) {
        for (_, port) in cluster
            .ports()
            .filter(|(name, _)| matches!(*name, "resp" | "tls"))
        {
            let address = format!("{}:{port}", endpoint.address.ip());
            let command = ["CLIENT", "KILL", "TYPE", "normal", "LADDR", &address];
            // This step precedes all others, so a failure must not make it repeat.
            if let Err(error) = endpoint.run(&command).await {
                eprintln!(
                    "{}: cannot disconnect the clients of {address}: {error:#}",
                    cluster.name
                );
            }
        }
    }
    let change = json!({ "metadata": { "annotations": { MOVE_ANNOTATION: null } } });
    patch(kube, cluster, change).await
}

async fn patch(kube: &Kubernetes, cluster: &Cluster, change: serde_json::Value) -> Result<()> {
    kube.api::<Service>()
        .patch(
            &name(cluster),
            &PatchParams::default(),
            &Patch::Merge(change),
        )
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Group, Member, Report};

    /// The step at a time, for a Service that selects `selected`.
    fn next(leader: &str, selected: &str, last_move: Option<Move>, seconds: i64) -> Option<Step> {
        let member = |name: &str| Member {
            name: name.to_owned(),
            report: Some(Report {
                serving: name == leader,
                ..Report::default()
            }),
            ..Member::default()
        };
        let state = State {
            groups: vec![Group {
                members: ["a", "b", "c"].map(member).into(),
                ..Group::default()
            }],
            leader_service: LeaderService::Selects {
                pod: selected.to_owned(),
                last_move,
            },
            ..State::default()
        };
        follow_leader(&state, Timestamp::from_second(seconds).unwrap())
    }

    fn record(step: Option<Step>, expected_pod: &str) -> Option<Move> {
        let Some(Step::SelectLeader { pod, record }) = step else {
            panic!("{step:?}");
        };
        assert_eq!(pod, expected_pod);
        Some(record)
    }

    #[test]
    fn the_service_stays_unless_another_leader_is_known() {
        assert_eq!(next("a", "a", None, 100), None);
        assert_eq!(next("none", "a", None, 100), None);
    }

    #[test]
    fn only_former_leaders_lose_their_clients_and_only_after_the_move() {
        let first = record(next("b", "a", None, 100), "b");
        let second = record(next("c", "b", first, 101), "c");
        let third = record(next("a", "c", second, 102), "a");
        assert_eq!(next("a", "a", third.clone(), 103), None);
        let former = ["b", "c"].map(str::to_owned).into();
        assert_eq!(
            next("a", "a", third, 110),
            Some(Step::DisconnectClients(former))
        );
    }
}
