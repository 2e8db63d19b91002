//! Validates the spec, and then brings the Secrets and manifests up to date. No running member is affected yet.
//!
//! The API server validates all changed manifests in a dry run before the first is applied. A new pod template must also pass
//! `corewheel config check` in a pod of its own, because only the requested version knows its settings.

use crate::kubernetes::{Kubernetes, describe, items, name_of, text};
use crate::observe::{digest_of, has_failed, pod_problem};
use crate::resource::{CLUSTER_LABEL, Cluster};
use crate::state::State;
use crate::step::{Decision, Step};
use crate::{manifests, pod};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::path::Path;

/// Returns `None` if everything is up to date.
pub(crate) async fn decide(kube: &Kubernetes, cluster: &Cluster, state: &State) -> Result<Option<Decision>> {
    if let Some(message) = missing_secret(cluster, state).or_else(|| unmounted_store(cluster)).or_else(|| used_volume(cluster, state)) {
        return Ok(Some(Decision::Stalled("InvalidSpec", message)));
    }
    let mut changed = Vec::new();
    for manifest in manifests::all(cluster, state) {
        if read(kube, cluster, &manifest).await?.is_none_or(|live| digest_of(&live) != digest_of(&manifest)) {
            changed.push(manifest);
        }
    }
    // The first group gets a new template first, so one that it has was checked.
    let template = pod::member(cluster, state, 0);
    let is_checked = state.groups[0].stateful_set.as_ref().is_some_and(|set| set.template_digest == digest_of(&template));
    let sample = (!is_checked).then(|| manifests::stateful_set(cluster, state, 0, 0));
    for manifest in changed.iter().chain(&sample) {
        match kube.apply(manifest, true).await {
            Err(error) if is_invalid(&error) => return Ok(Some(Decision::Stalled("InvalidSpec", describe(&error)))),
            other => other?,
        }
    }
    for (name, key) in [(cluster.password_secret(), "password"), (cluster.child("peers"), "peer-secret")] {
        if !state.secrets.contains_key(&name) {
            return Ok(Some(Decision::Run(Step::CreateSecret { name, key })));
        }
    }
    if let Some(decision) = check_template(kube, cluster, state, is_checked).await? {
        return Ok(Some(decision));
    }
    let cron_job = manifests::cron_job(cluster, Value::Null);
    if cluster.spec.backup.is_none() && read(kube, cluster, &cron_job).await?.is_some() {
        return Ok(Some(Decision::Run(Step::Delete(cron_job))));
    }
    // Groups that do not exist yet are created later, but their names must be free.
    for group in state.groups.iter().take(cluster.spec.groups).filter(|group| group.stateful_set.is_none()) {
        read(kube, cluster, &manifests::stateful_set(cluster, state, group.index, 0)).await?;
    }
    Ok(changed.into_iter().next().map(|manifest| Decision::Run(Step::Apply(manifest))))
}

fn missing_secret(cluster: &Cluster, state: &State) -> Option<String> {
    // The volumes store the password, and running members hold the peer secret, so new values would not work.
    let has_volumes = state.groups.iter().any(|group| !group.claims.is_empty());
    let required = [
        (
            "spec.passwordSecret",
            (has_volumes || cluster.spec.password_secret.is_some()).then(|| cluster.password_secret()),
            &["password"][..],
        ),
        ("peer secret", state.members().next().map(|_| cluster.child("peers")), &["peer-secret"]),
        ("spec.tlsSecret", cluster.spec.tls_secret.clone(), &["tls.crt", "tls.key", "ca.crt"]),
        ("spec.encryptionSecret", cluster.spec.encryption_secret.clone(), &["keys"]),
    ];
    if let Some((name, _)) = cluster.variable_secrets().find(|(name, is_optional)| !is_optional && !state.secrets.contains_key(*name)) {
        return Some(format!("spec.container: there is no Secret {name}"));
    }
    required.into_iter().find_map(|(field, name, keys)| {
        let name = name?;
        let key = keys.iter().find(|key| state.secret(&name, key).is_none_or(str::is_empty))?;
        Some(format!("{field}: there is no Secret {name} with the key {key}"))
    })
}

fn unmounted_store(Cluster { spec, .. }: &Cluster) -> Option<String> {
    let mounts = spec.container.get("volumeMounts").unwrap_or(&Value::Null);
    let is_unmounted =
        |store: &str| store.starts_with('/') && !items(mounts).any(|mount| Path::new(store).starts_with(text(&mount["mountPath"])));
    let stores = spec.backup.iter().map(|backup| ("backup.to", &backup.to));
    let (field, store) =
        stores.chain(spec.restore.iter().map(|restore| ("restore.from", &restore.from))).find(|(_, store)| is_unmounted(store))?;
    Some(format!("spec.{field}: {store} is not under any of spec.container.volumeMounts"))
}

/// A claim without any StatefulSet is from an earlier resource, and its data would be served instead of the backup's.
fn used_volume(cluster: &Cluster, state: &State) -> Option<String> {
    let is_new = cluster.spec.restore.is_some() && !state.is_founded && state.groups.iter().all(|group| group.stateful_set.is_none());
    let claim = state.groups.iter().flat_map(|group| group.claims.values()).next().filter(|_| is_new)?;
    Some(format!("spec.restore: claim {} exists; delete the cluster's claims to restore, or remove spec.restore to use them", claim.name))
}

async fn check_template(kube: &Kubernetes, cluster: &Cluster, state: &State, is_checked: bool) -> Result<Option<Decision>> {
    let manifest = manifests::check_pod(cluster, state);
    let Some(live) = read(kube, cluster, &manifest).await? else {
        return Ok((!is_checked).then_some(Decision::Run(Step::Apply(manifest))));
    };
    if live["metadata"]["deletionTimestamp"].is_string() {
        return Ok((!is_checked).then(|| Decision::Wait(format!("{}: it is terminating", name_of(&live)))));
    }
    let message = format!("{}: {}", name_of(&live), pod_problem(&live));
    Ok(match text(&live["status"]["phase"]) {
        _ if is_checked || digest_of(&live) != digest_of(&manifest) => Some(Decision::Run(Step::Delete(manifest))),
        "Succeeded" => None,
        "Failed" => Some(Decision::Stalled("InvalidSpec", message)),
        _ if has_failed(&live) => Some(Decision::Stalled("PodFailed", message)),
        _ => Some(Decision::Wait(message)),
    })
}

/// Reads the live object of a manifest. Fails if the name is taken by something else, such as a Helm release.
async fn read(kube: &Kubernetes, cluster: &Cluster, manifest: &Value) -> Result<Option<Value>> {
    let live = kube.api_for(manifest).get_opt(name_of(manifest)).await?.map(|object| json!(object));
    let is_ours = live.as_ref().is_none_or(|live| live["metadata"]["labels"][CLUSTER_LABEL] == cluster.name);
    ensure!(is_ours, "metadata.name: {} {} exists and does not belong to this cluster", text(&manifest["kind"]), name_of(manifest));
    Ok(live)
}

/// Server-side apply reports unknown fields and wrong types with status 500.
fn is_invalid(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if matches!(status.code, 400 | 422) || status.message.contains("typed patch"))
}
