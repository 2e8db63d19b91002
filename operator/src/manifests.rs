//! The Kubernetes objects of a cluster. The resource owns all but the Secrets and claims, which outlive it.

use crate::pod;
use crate::resource::{Backup, CLUSTER_LABEL, Cluster, DIGEST_ANNOTATION, group_name};
use crate::state::State;
use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};

const BACKUP_SECONDS_MAX: u32 = 24 * 3600;

/// The objects that follow the spec directly. StatefulSets keep their size, which only a step changes.
pub(crate) fn all(cluster: &Cluster, state: &State) -> Vec<Value> {
    let members = pod::labels(cluster, None);
    let ports: Value = cluster.ports().map(|(name, port)| json!({ "name": name, "port": port, "targetPort": name })).collect();
    let headless = json!({ "selector": members, "ports": ports, "clusterIP": "None", "publishNotReadyAddresses": true });
    let budget = json!({ "selector": { "matchLabels": members }, "maxUnavailable": 1 });
    let mut all = vec![
        owned(cluster, "v1", "Service", &cluster.name, json!({ "spec": { "selector": members, "ports": ports } })),
        owned(cluster, "v1", "Service", &cluster.child("nodes"), json!({ "spec": headless })),
        owned(cluster, "policy/v1", "PodDisruptionBudget", &cluster.name, json!({ "spec": budget })),
        discovery(cluster, state),
    ];
    all.extend(cluster.spec.backup.as_ref().map(|backup| cron_job(cluster, schedule(cluster, state, backup))));
    let groups = state.groups.iter().filter(|group| group.stateful_set.is_some());
    all.extend(groups.map(|group| stateful_set(cluster, state, group.index, group.members.len())));
    all
}

/// What a member reads as it starts. It is not part of the pod template, so scaling restarts nothing.
///
/// Once the cluster has served, `join` replaces `peers` and `restore` for good. A group that loses all its volumes then stays down,
/// instead of serving empty or old data.
fn discovery(cluster: &Cluster, state: &State) -> Value {
    let seeds: Vec<_> = first_pods(cluster, state).map(|pod| cluster.peer_address(&pod)).collect();
    let is_founded =
        state.is_founded || state.is_available() && state.map.iter().flat_map(|map| &map.groups).all(|entry| entry.state != "restoring");
    let mut data = json!({ "seeds": seeds.join(",") });
    data[if is_founded { "join" } else { "peers" }] = json!(seeds.join(","));
    if !is_founded && cluster.spec.restore.is_some() {
        data["restore"] = json!(if cluster.spec.groups > 1 { "cluster" } else { "single" });
    }
    owned(cluster, "v1", "ConfigMap", &cluster.child("discovery"), json!({ "data": data }))
}

fn first_pods(cluster: &Cluster, state: &State) -> impl Iterator<Item = String> {
    let size = state.groups[0].members.len();
    (0..if size == 0 { cluster.spec.replicas } else { size }).map(|ordinal| cluster.pod_name(0, ordinal))
}

pub(crate) fn stateful_set(cluster: &Cluster, state: &State, group: usize, replicas: usize) -> Value {
    let size = state.groups[group].stateful_set.as_ref().map_or(&cluster.spec.storage.size, |set| &set.claim_size);
    let mut claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } } });
    if let Some(class) = &cluster.spec.storage.class_name {
        claim["storageClassName"] = json!(class);
    }
    let spec = json!({
        "replicas": replicas,
        "serviceName": cluster.child("nodes"),
        "podManagementPolicy": "Parallel",
        "updateStrategy": { "type": "OnDelete" },
        "selector": { "matchLabels": pod::labels(cluster, Some(group)) },
        "template": pod::member(cluster, state, group),
        "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": claim }],
    });
    owned(cluster, "apps/v1", "StatefulSet", &cluster.child(&group_name(group)), json!({ "spec": spec }))
}

pub(crate) fn check_pod(cluster: &Cluster, state: &State) -> Value {
    owned(cluster, "v1", "Pod", &cluster.child("check"), pod::check(cluster, state))
}

pub(crate) fn cron_job(cluster: &Cluster, spec: Value) -> Value {
    owned(cluster, "batch/v1", "CronJob", &cluster.child("backup"), json!({ "spec": spec }))
}

fn schedule(cluster: &Cluster, state: &State, backup: &Backup) -> Value {
    let is_sharded = state.groups[1..].iter().any(|group| group.stateful_set.is_some());
    let template = pod::backup(cluster, backup, is_sharded, first_pods(cluster, state).map(|pod| cluster.pod_host(&pod)).collect());
    json!({
        "schedule": backup.schedule,
        "timeZone": "Etc/UTC",
        "concurrencyPolicy": "Forbid",
        "suspend": !state.is_founded,
        "jobTemplate": { "spec": { "activeDeadlineSeconds": BACKUP_SECONDS_MAX, "backoffLimit": 3, "template": template } },
    })
}

pub(crate) fn secret(cluster: &Cluster, name: &str, key: &str) -> Result<Secret> {
    let random = ring::rand::generate::<[u8; 24]>(&ring::rand::SystemRandom::new()).map_err(|_| anyhow!("no random numbers"))?;
    let metadata = json!({ "name": name, "labels": { CLUSTER_LABEL: cluster.name } });
    Ok(serde_json::from_value(json!({ "metadata": metadata, "stringData": { key: pod::hex(&random.expose()) } }))?)
}

fn owned(cluster: &Cluster, api_version: &str, kind: &str, name: &str, mut object: Value) -> Value {
    let mut owner = cluster.reference();
    owner["controller"] = json!(true);
    object["apiVersion"] = json!(api_version);
    object["kind"] = json!(kind);
    object["metadata"]["name"] = json!(name);
    object["metadata"]["labels"] = json!({ CLUSTER_LABEL: cluster.name });
    object["metadata"]["ownerReferences"] = json!([owner]);
    object["metadata"]["annotations"][DIGEST_ANNOTATION] = pod::digest(&object);
    object
}
