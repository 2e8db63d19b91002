//! Carries out a [`Step`].

use crate::admin::Endpoint;
use crate::kubernetes::Kubernetes;
use crate::resource::{Cluster, RETIRED_LABEL, group_name};
use crate::state::State;
use crate::step::{Decision, Step};
use crate::{leader_service, manifests};
use anyhow::{Context, Result, ensure};
use hyper::StatusCode;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod, Secret};
use k8s_openapi::api::policy::v1::Eviction;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{self as meta, DeleteOptions, ObjectMeta};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

/// The reply to `POST /v1/cluster/rebalance`.
#[derive(Deserialize)]
struct RebalancePlan {
    #[serde(default)]
    moves: Vec<IgnoredAny>,
}

/// Returns [`Decision::Wait`] if the object changed since it was observed, or the disruption budget
/// is used up.
pub(crate) async fn execute(
    kube: &Kubernetes,
    cluster: &Cluster,
    state: &State,
    step: Step,
) -> Result<Decision> {
    let Err(error) = send(kube, cluster, state, &step).await else {
        return Ok(Decision::Run(step));
    };
    match error.downcast_ref() {
        Some(kube::Error::Api(status))
            if status.code == StatusCode::CONFLICT
                || status.code == StatusCode::TOO_MANY_REQUESTS =>
        {
            Ok(Decision::Wait(status.message.clone()))
        }
        _ => Err(error),
    }
}

async fn send(kube: &Kubernetes, cluster: &Cluster, state: &State, step: &Step) -> Result<()> {
    let post = async |group: usize, route: &str, body| {
        leader(state, group)?.post(route, body).await.map(drop)
    };
    match step {
        Step::CreateSecret { name, key } => {
            create_secret(kube, &manifests::secret(cluster, name, key)?).await
        }
        Step::Apply(manifest) => kube.apply(manifest).await,
        Step::Delete(id) => kube.delete(id).await,
        Step::Resize { group, replicas } => {
            kube.apply(&manifests::stateful_set(cluster, state, *group, *replicas))
                .await
        }
        Step::Restart { pod, uid } => evict(kube, pod, uid).await,
        Step::Replace {
            pod,
            resource_version,
        } => delete_if_unchanged(kube, pod, resource_version).await,
        Step::SelectLeader { pod, record } => {
            leader_service::select(kube, cluster, pod, record).await
        }
        Step::DisconnectClients(pods) => {
            leader_service::disconnect_clients(kube, cluster, state, pods).await
        }
        Step::Retire { claim } => retire(kube, claim).await,
        Step::Expand { claim } => expand(kube, claim, &cluster.spec.storage.size).await,
        Step::RemoveGroup(group) => {
            kube.delete(&manifests::stateful_set_id(cluster, *group))
                .await
        }
        Step::TransferLeader { group, to } => {
            post(
                *group,
                "/transfer-leader",
                json!({ "member": cluster.peer_address(to) }),
            )
            .await
        }
        Step::RemoveMember { group, id } => post(*group, "/remove", json!({ "member": id })).await,
        Step::Drain(group) => post(0, "/rebalance", json!({ "drain": group_name(*group) })).await,
        Step::Rebalance => rebalance(state).await,
        Step::FinalizeUpgrade => post(0, "/finalize-upgrade", json!({})).await,
    }
}

fn leader(state: &State, group: usize) -> Result<&Endpoint> {
    state.groups[group]
        .leader()
        .and_then(|(member, _)| member.endpoint.as_ref())
        .context("no leader")
}

async fn create_secret(kube: &Kubernetes, secret: &Secret) -> Result<()> {
    kube.api().create(&PostParams::default(), secret).await?;
    Ok(())
}

/// The UID protects a successor that has the pod's name.
async fn evict(kube: &Kubernetes, pod: &str, uid: &str) -> Result<()> {
    let same_pod = meta::Preconditions {
        uid: Some(uid.to_owned()),
        resource_version: None,
    };
    let eviction = Eviction {
        metadata: ObjectMeta {
            name: Some(pod.to_owned()),
            ..ObjectMeta::default()
        },
        delete_options: Some(DeleteOptions {
            preconditions: Some(same_pod),
            ..DeleteOptions::default()
        }),
    };
    kube.api::<Pod>()
        .create_subresource::<_, IgnoredAny>("eviction", pod, &PostParams::default(), &eviction)
        .await?;
    Ok(())
}

async fn delete_if_unchanged(kube: &Kubernetes, pod: &str, resource_version: &str) -> Result<()> {
    let unchanged = Preconditions {
        resource_version: Some(resource_version.to_owned()),
        uid: None,
    };
    kube.api::<Pod>()
        .delete(pod, &DeleteParams::background().preconditions(unchanged))
        .await?;
    Ok(())
}

async fn retire(kube: &Kubernetes, claim: &str) -> Result<()> {
    let metadata = ObjectMeta {
        labels: Some([(RETIRED_LABEL.to_owned(), "true".to_owned())].into()),
        ..ObjectMeta::default()
    };
    patch_claim(
        kube,
        claim,
        PersistentVolumeClaim {
            metadata,
            ..PersistentVolumeClaim::default()
        },
    )
    .await
}

async fn expand(kube: &Kubernetes, claim: &str, size: &str) -> Result<()> {
    let spec = PersistentVolumeClaimSpec {
        resources: Some(manifests::storage_request(size)),
        ..PersistentVolumeClaimSpec::default()
    };
    patch_claim(
        kube,
        claim,
        PersistentVolumeClaim {
            spec: Some(spec),
            ..PersistentVolumeClaim::default()
        },
    )
    .await
}

/// Changes only the fields that `patch` has.
async fn patch_claim(kube: &Kubernetes, name: &str, patch: PersistentVolumeClaim) -> Result<()> {
    kube.api::<PersistentVolumeClaim>()
        .patch(name, &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    Ok(())
}

async fn rebalance(state: &State) -> Result<()> {
    let plan: RebalancePlan =
        serde_json::from_value(leader(state, 0)?.post("/rebalance", json!({})).await?)?;
    let resumes = state.map.as_ref().is_some_and(|map| map.error.is_some());
    ensure!(
        resumes || !plan.moves.is_empty(),
        "a group is empty, but no partition can move; check the pins"
    );
    Ok(())
}
