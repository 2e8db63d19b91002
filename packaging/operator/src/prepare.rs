//! Validates the spec, and then brings the Secrets and manifests up to date. No running member is
//! affected yet.
//!
//! The API server validates all changed manifests in a dry run before the first is applied. A new
//! pod template must also pass `corewheel config check` in a pod of its own, because only the
//! requested version knows its settings.

use crate::additions::{variable_secrets, volume_mounts};
use crate::kubernetes::{Kubernetes, ObjectId, describe, label};
use crate::resource::{CLUSTER_LABEL, Cluster};
use crate::state::State;
use crate::step::{Decision, Step};
use crate::{digest, manifests, network_policy, pod, pod_status};
use anyhow::{Result, ensure};
use hyper::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::path::Path;

/// Returns `None` if everything is up to date.
pub(crate) async fn decide(
    kube: &Kubernetes,
    cluster: &Cluster,
    state: &State,
) -> Result<Option<Decision>> {
    if let Some(message) = missing_secret(cluster, state)
        .or_else(|| unmounted_store(cluster))
        .or_else(|| used_volume(cluster, state))
    {
        return Ok(Some(Decision::Stalled("InvalidSpec", message)));
    }
    let mut changed = Vec::new();
    for manifest in manifests::all(cluster, state) {
        let live = read_own(kube, cluster, &manifest.id).await?;
        if live.is_none_or(|live| digest::stored_in(&live) != manifest.digest) {
            changed.push(manifest);
        }
    }
    // The first group gets a new template first, so one that it has was checked.
    let template_digest = pod::member_digest(cluster, state, 0);
    let is_checked = state.groups[0]
        .stateful_set
        .as_ref()
        .is_some_and(|set| set.template_digest == template_digest);
    let sample = (!is_checked).then(|| manifests::stateful_set(cluster, state, 0, 0));
    for manifest in changed.iter().chain(&sample) {
        match kube.validate(manifest).await {
            Err(error) if is_invalid(&error) => {
                return Ok(Some(Decision::Stalled("InvalidSpec", describe(&error))));
            }
            other => other?,
        }
    }
    for (name, key) in [
        (cluster.password_secret(), "password"),
        (cluster.child("peers"), "peer-secret"),
    ] {
        if !state.secrets.contains_key(&name) {
            return Ok(Some(Decision::Run(Step::CreateSecret { name, key })));
        }
    }
    if let Some(decision) = check_template(kube, cluster, state, is_checked).await? {
        return Ok(Some(decision));
    }
    let unwanted = [
        (cluster.spec.backup.is_none()).then(|| manifests::cron_job_id(cluster)),
        (cluster.spec.network_policy.is_none()).then(|| network_policy::id(cluster)),
    ];
    for id in unwanted.into_iter().flatten() {
        if read_own(kube, cluster, &id).await?.is_some() {
            return Ok(Some(Decision::Run(Step::Delete(id))));
        }
    }
    let mut stopped = state
        .groups
        .iter()
        .filter(|group| group.stateful_set.is_none());
    if let Some(group) = stopped.find(|group| group.has_witness_set) {
        let witness_set = manifests::witness_set_id(cluster, group.index);
        return Ok(Some(Decision::Run(Step::Delete(witness_set))));
    }
    // Groups that do not exist yet are created later, but their names must be free.
    for group in state
        .groups
        .iter()
        .take(cluster.spec.groups)
        .filter(|group| group.stateful_set.is_none())
    {
        read_own(
            kube,
            cluster,
            &manifests::stateful_set_id(cluster, group.index),
        )
        .await?;
    }
    Ok(changed
        .into_iter()
        .next()
        .map(|manifest| Decision::Run(Step::Apply(manifest))))
}

fn missing_secret(cluster: &Cluster, state: &State) -> Option<String> {
    // Clients use the password, and running members hold the peer secret, so new values would lock
    // them out.
    let has_volumes = state.groups.iter().any(|group| !group.claims.is_empty());
    let required = [
        (
            "spec.passwordSecret",
            (has_volumes || cluster.spec.password_secret.is_some())
                .then(|| cluster.password_secret()),
            &["password"][..],
        ),
        (
            "peer secret",
            state.members().next().map(|_| cluster.child("peers")),
            &["peer-secret"],
        ),
        (
            "spec.tlsSecret",
            cluster.spec.tls_secret.clone(),
            &["tls.crt", "tls.key", "ca.crt"],
        ),
        (
            "spec.encryptionSecret",
            cluster.spec.encryption_secret.clone(),
            &["keys"],
        ),
    ];
    if let Some(secret) = variable_secrets(&cluster.spec)
        .find(|secret| !secret.is_optional && !state.secrets.contains_key(&secret.name))
    {
        return Some(format!(
            "spec.container: there is no Secret {}",
            secret.name
        ));
    }
    required.into_iter().find_map(|(field, name, keys)| {
        let name = name?;
        let key = keys
            .iter()
            .find(|key| state.secret(&name, key).is_none_or(str::is_empty))?;
        Some(format!(
            "{field}: there is no Secret {name} with the key {key}"
        ))
    })
}

fn unmounted_store(Cluster { spec, .. }: &Cluster) -> Option<String> {
    let is_mounted =
        |path: &str| volume_mounts(spec).any(|mount| Path::new(path).starts_with(mount.mount_path));
    let backup = spec.backup.iter().map(|backup| ("backup.to", &backup.to));
    let restore = spec
        .restore
        .iter()
        .map(|restore| ("restore.from", &restore.from));
    let mut directories = backup
        .chain(restore)
        .filter(|(_, store)| store.starts_with('/'));
    let (field, store) = directories.find(|(_, store)| !is_mounted(store))?;
    Some(format!(
        "spec.{field}: {store} is not under any of spec.container.volumeMounts"
    ))
}

/// A claim without any StatefulSet is from an earlier resource, and its data would be served
/// instead of the backup's.
fn used_volume(cluster: &Cluster, state: &State) -> Option<String> {
    let is_new = cluster.spec.restore.is_some()
        && !state.is_founded
        && state
            .groups
            .iter()
            .all(|group| group.stateful_set.is_none());
    let claim = state
        .groups
        .iter()
        .flat_map(|group| group.claims.values())
        .next()
        .filter(|_| is_new)?;
    Some(format!(
        "spec.restore: claim {} exists; delete the cluster's claims to restore, or remove \
         spec.restore to use them",
        claim.name
    ))
}

/// Runs the check pod until the template has passed, and removes it once the first group has that
/// template.
async fn check_template(
    kube: &Kubernetes,
    cluster: &Cluster,
    state: &State,
    is_checked: bool,
) -> Result<Option<Decision>> {
    let manifest = manifests::check_pod(cluster, state);
    let name = manifest.id.name.clone();
    let Some(live) = kube.api::<Pod>().get_opt(&name).await? else {
        return Ok((!is_checked).then_some(Decision::Run(Step::Apply(manifest))));
    };
    require_own(cluster, &manifest.id, &live.metadata)?;
    if live.metadata.deletion_timestamp.is_some() {
        return Ok((!is_checked).then(|| Decision::Wait(format!("{name}: it is terminating"))));
    }
    let is_of_other_template = digest::stored_in(&live.metadata) != manifest.digest;
    if is_checked || is_of_other_template {
        return Ok(Some(Decision::Run(Step::Delete(manifest.id))));
    }
    let message = format!("{name}: {}", pod_status::problem(&live));
    Ok(match pod_status::phase(&live) {
        Some("Succeeded") => None,
        Some("Failed") => Some(Decision::Stalled("InvalidSpec", message)),
        _ if pod_status::has_failed(&live) => Some(Decision::Stalled("PodFailed", message)),
        _ => Some(Decision::Wait(message)),
    })
}

/// The metadata of a live object of this cluster, or `None` if its name is free.
async fn read_own(
    kube: &Kubernetes,
    cluster: &Cluster,
    id: &ObjectId,
) -> Result<Option<ObjectMeta>> {
    let Some(live) = kube.metadata(id).await? else {
        return Ok(None);
    };
    require_own(cluster, id, &live)?;
    Ok(Some(live))
}

/// Fails if the name is taken by something else, such as a Helm release.
fn require_own(cluster: &Cluster, id: &ObjectId, live: &ObjectMeta) -> Result<()> {
    ensure!(
        label(live, CLUSTER_LABEL) == Some(&cluster.name),
        "metadata.name: {id} exists and does not belong to this cluster"
    );
    Ok(())
}

fn is_invalid(error: &anyhow::Error) -> bool {
    let Some(kube::Error::Api(status)) = error.downcast_ref() else {
        return false;
    };
    // Server-side apply reports unknown fields and wrong types with status 500, so only the text
    // sets them apart.
    let is_malformed = status.message.contains("typed patch");
    is_malformed
        || status.code == StatusCode::BAD_REQUEST
        || status.code == StatusCode::UNPROCESSABLE_ENTITY
}
