//! Carries out a [`Step`].

use crate::kubernetes::{Kubernetes, items, name_of};
use crate::manifests;
use crate::resource::{Cluster, RETIRED_LABEL, group_name};
use crate::state::State;
use crate::step::{Decision, Step};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use serde_json::{Value, json};

/// Returns [`Decision::Wait`] if the object changed since it was observed, or the disruption budget is used up.
pub(crate) async fn execute(kube: &Kubernetes, cluster: &Cluster, state: &State, step: Step) -> Result<Decision> {
    match send(kube, cluster, state, &step).await {
        Ok(()) => Ok(Decision::Run(step)),
        Err(error) => match error.downcast_ref() {
            Some(kube::Error::Api(status)) if matches!(status.code, 409 | 429) => Ok(Decision::Wait(status.message.clone())),
            _ => Err(error),
        },
    }
}

async fn send(kube: &Kubernetes, cluster: &Cluster, state: &State, step: &Step) -> Result<()> {
    let leader = |group: usize| state.groups[group].leader().and_then(|(member, _)| member.endpoint.as_ref()).context("no leader");
    let (create, delete) = (PostParams::default(), DeleteParams::background());
    match step {
        Step::CreateSecret { name, key } => _ = kube.api::<Secret>().create(&create, &manifests::secret(cluster, name, key)?).await?,
        Step::Apply(manifest) => kube.apply(manifest, false).await?,
        Step::Delete(manifest) => _ = kube.api_for(manifest).delete(name_of(manifest), &delete).await?,
        Step::Resize { group, replicas } => kube.apply(&manifests::stateful_set(cluster, state, *group, *replicas), false).await?,
        Step::Restart { pod, uid } => {
            let options = json!({ "preconditions": { "uid": uid } });
            let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod }, "deleteOptions": options });
            kube.api::<Pod>().create_subresource::<_, Value>("eviction", pod, &create, &eviction).await?;
        }
        Step::Replace { pod, resource_version } => {
            let unchanged = Preconditions { resource_version: Some(resource_version.clone()), uid: None };
            kube.api::<Pod>().delete(pod, &delete.preconditions(unchanged)).await?;
        }
        Step::TransferLeader { group, to } => {
            _ = leader(*group)?.post("/transfer-leader", json!({ "member": cluster.peer_address(to) })).await?
        }
        Step::Retire { claim } => patch_claim(kube, claim, json!({ "metadata": { "labels": { RETIRED_LABEL: "true" } } })).await?,
        Step::Expand { claim } => {
            patch_claim(kube, claim, json!({ "spec": { "resources": { "requests": { "storage": cluster.spec.storage.size } } } })).await?;
        }
        Step::RemoveMember { group, id } => _ = leader(*group)?.post("/remove", json!({ "member": id })).await?,
        Step::RemoveGroup(group) => _ = kube.api::<StatefulSet>().delete(&cluster.child(&group_name(*group)), &delete).await?,
        Step::Drain(group) => _ = leader(0)?.post("/rebalance", json!({ "drain": group_name(*group) })).await?,
        Step::Rebalance => {
            let plan = leader(0)?.post("/rebalance", json!({})).await?;
            let resumes = state.map.as_ref().is_some_and(|map| map.error.is_some());
            ensure!(resumes || items(&plan["moves"]).next().is_some(), "a group is empty, but no partition can move; check the pins");
        }
        Step::FinalizeUpgrade => _ = leader(0)?.post("/finalize-upgrade", json!({})).await?,
    }
    Ok(())
}

async fn patch_claim(kube: &Kubernetes, name: &str, patch: Value) -> Result<()> {
    kube.api::<PersistentVolumeClaim>().patch(name, &PatchParams::default(), &Patch::Merge(patch)).await?;
    Ok(())
}
