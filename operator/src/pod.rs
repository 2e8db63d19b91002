//! The pod templates of members, configuration checks and backups. Any change to a member's template causes a rolling restart.

use crate::kubernetes::items;
use crate::resource::{Backup, CLUSTER_LABEL, Cluster, DIGEST_ANNOTATION, PEER_PORT, Restore, group_name};
use crate::state::State;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const DRAIN_SECONDS: u64 = 5;

/// Selects the members of a cluster or of one group.
pub(crate) fn labels(cluster: &Cluster, group: Option<usize>) -> Value {
    let mut labels = json!({ "app.kubernetes.io/name": "corewheel", CLUSTER_LABEL: cluster.name });
    if let Some(group) = group {
        labels["corewheel.io/group"] = json!(group_name(group));
    }
    labels
}

pub(crate) fn member(cluster: &Cluster, state: &State, group: usize) -> Value {
    let scheme = if cluster.spec.tls_secret.is_some() { "HTTPS" } else { "HTTP" };
    let probe = |path, period, failures| {
        let request = json!({ "path": path, "port": "http", "scheme": scheme });
        json!({ "httpGet": request, "periodSeconds": period, "timeoutSeconds": 5, "failureThreshold": failures })
    };
    let ports = cluster.ports().chain([("peer", PEER_PORT)]).map(|(name, port)| json!({ "name": name, "containerPort": port }));
    let server = json!({
        "name": "corewheel", "args": ["server"], "env": server_env(cluster, group), "ports": ports.collect::<Value>(),
        "startupProbe": probe("/livez", 5, 720), "livenessProbe": probe("/livez", 10, 6), "readinessProbe": probe("/readyz", 2, 2),
    });
    let labels = labels(cluster, Some(group));
    let spread = |key| json!({ "topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": { "matchLabels": labels } });
    let mut spec = pod(cluster, server);
    spec["topologySpreadConstraints"] = json!([spread("kubernetes.io/hostname"), spread("topology.kubernetes.io/zone")]);
    if let Some(backup) = &cluster.spec.restore {
        spec["initContainers"] = json!([restore(cluster, backup, group)]);
    }
    // The server reads its certificate and variables at startup, so a change must change the digest. The random peer secret keeps
    // those who can read the digest from guessing a variable.
    let certificate = cluster.spec.tls_secret.as_ref().and_then(|name| state.secret(name, "tls.crt"));
    let salt = state.secret(&cluster.child("peers"), "peer-secret");
    let variables: Vec<_> = cluster.variable_secrets().map(|(name, _)| (state.secrets.get(name), salt)).collect();
    let digest = digest(&json!([spec, certificate, variables]));
    json!({ "metadata": { "labels": labels, "annotations": { DIGEST_ANNOTATION: digest } }, "spec": spec })
}

fn server_env(cluster: &Cluster, group: usize) -> Vec<Value> {
    let mut settings = BTreeMap::from([("drain-delay-s".to_owned(), json!(DRAIN_SECONDS))]);
    settings.extend(cluster.spec.settings.clone());
    let mut set = |name: &str, value: &str| settings.insert(name.to_owned(), json!(value));
    for (name, port) in cluster.ports() {
        set(&if name == "resp" { "port".to_owned() } else { format!("{name}-port") }, &port.to_string());
    }
    set("requirepass-file", "/run/secrets/password/password");
    set("peer-secret-file", "/run/secrets/peers/peer-secret");
    set("peer-listen", &format!("0.0.0.0:{PEER_PORT}"));
    set("peer-advertise", &cluster.peer_address("$(POD_NAME)"));
    if cluster.spec.tls_secret.is_some() {
        set("tls-cert-file", "/run/secrets/tls/tls.crt");
        set("tls-key-file", "/run/secrets/tls/tls.key");
    }
    if cluster.spec.encryption_secret.is_some() {
        set("encryption-key-file", "/run/secrets/encryption/keys");
    }
    if let Some(backup) = &cluster.spec.backup {
        set("backup-to", &backup.to);
    }
    let mut env = match group {
        0 => vec![pod_name(), discovered(cluster, "COREWHEEL_PEERS", "peers"), discovered(cluster, "COREWHEEL_JOIN", "join")],
        _ => vec![pod_name(), variable("COREWHEEL_GROUP", group_name(group)), discovered(cluster, "COREWHEEL_JOIN", "seeds")],
    };
    env.push(discovered(cluster, "SEEDS", "seeds"));
    env.extend(settings.iter().map(|(name, value)| {
        let name = format!("COREWHEEL_{}", name.to_uppercase().replace('-', "_"));
        value.as_str().map_or_else(|| variable(&name, value), |text| variable(&name, text))
    }));
    env
}

fn restore(cluster: &Cluster, restore: &Restore, group: usize) -> Value {
    let mut args = vec!["--from", &restore.from, "--backup", &restore.backup];
    args.extend(restore.raise_counters.then_some("--raise-counters"));
    args.extend(cluster.spec.encryption_secret.as_ref().map(|_| "--encryption-key-file=/run/secrets/encryption/keys"));
    let env = [
        pod_name(),
        variable("GROUP", group_name(group)),
        discovered(cluster, "RESTORE", "restore"),
        discovered(cluster, "SEEDS", "seeds"),
    ];
    container(
        cluster,
        json!({ "name": "restore", "command": ["bash", "-c", include_str!("restore.sh"), "restore"], "args": args, "env": env }),
    )
}

/// Its annotations tie it to the member template that it checks.
pub(crate) fn check(cluster: &Cluster, state: &State) -> Value {
    let mut env = server_env(cluster, 0);
    env.retain(|entry| entry["valueFrom"]["configMapKeyRef"].is_null());
    let spec = job(cluster, json!({ "name": "check", "args": ["config", "check"], "env": env }));
    json!({ "metadata": { "annotations": member(cluster, state, 0)["metadata"]["annotations"] }, "spec": spec })
}

pub(crate) fn backup(cluster: &Cluster, backup: &Backup, is_sharded: bool, hosts: Vec<String>) -> Value {
    let mut env: Vec<_> = cluster.ports().map(|(name, port)| variable(&format!("{}_PORT", name.to_uppercase()), port)).collect();
    env.extend([variable("STORE", &backup.to), variable("KEEP", backup.keep)]);
    env.extend([variable("SHARDED", is_sharded), variable("SERVICE", cluster.service_host())]);
    let script = json!({ "name": "backup", "command": ["bash", "-c", include_str!("backup.sh"), "backup"], "args": hosts, "env": env });
    json!({ "metadata": { "labels": { CLUSTER_LABEL: cluster.name } }, "spec": job(cluster, script) })
}

/// A small pod that runs once. It must fit beside the members, whatever their size and anti-affinity.
fn job(cluster: &Cluster, main: Value) -> Value {
    let mut spec = pod(cluster, main);
    spec["restartPolicy"] = json!("Never");
    spec["affinity"] = spec["affinity"].get("nodeAffinity").map_or(json!({}), |nodes| json!({ "nodeAffinity": nodes }));
    spec["containers"][0]["resources"] = json!({ "limits": { "cpu": "200m", "memory": "256Mi" } });
    spec["volumes"] = items(&spec["volumes"]).cloned().chain([json!({ "name": "data", "emptyDir": {} })]).collect();
    spec
}

fn pod(cluster: &Cluster, main: Value) -> Value {
    let volumes = secrets(cluster).map(|(name, secret)| json!({ "name": name, "secret": { "secretName": secret, "defaultMode": 0o440 } }));
    let spec = json!({
        // Service links would add COREWHEEL_* variables, which the server would read as settings.
        "enableServiceLinks": false,
        "automountServiceAccountToken": false,
        "terminationGracePeriodSeconds": DRAIN_SECONDS + 60,
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": 999, "runAsGroup": 999, "fsGroup": 999, "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": { "type": "RuntimeDefault" },
        },
        "containers": [container(cluster, main)],
        "volumes": volumes.chain([json!({ "name": "temporary", "emptyDir": {} })]).collect::<Value>(),
    });
    extend(spec, &cluster.spec.pod)
}

fn container(cluster: &Cluster, mut container: Value) -> Value {
    let mounts = secrets(cluster).map(|(name, _)| (name, format!("/run/secrets/{name}")));
    let mounts = mounts.chain([("data", "/data".to_owned()), ("temporary", "/tmp".to_owned())]);
    container["volumeMounts"] = mounts.map(|(name, path)| json!({ "name": name, "mountPath": path })).collect();
    container["image"] = json!(format!("{}:{}", cluster.spec.image, cluster.spec.version));
    container["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
    container["securityContext"] =
        json!({ "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": { "drop": ["ALL"] } });
    extend(container, &cluster.spec.container)
}

/// Adds the user's fields. Lists are appended, and the fields of an object replace those of the same name.
fn extend(mut object: Value, fields: &Map<String, Value>) -> Value {
    for (name, value) in fields {
        match (&mut object[name], value.clone()) {
            (Value::Array(ours), Value::Array(theirs)) => ours.extend(theirs),
            (Value::Object(ours), Value::Object(theirs)) => ours.extend(theirs),
            (ours, theirs) => *ours = theirs,
        }
    }
    object
}

/// The name of each secret volume, with its Secret.
fn secrets(cluster: &Cluster) -> impl Iterator<Item = (&'static str, String)> {
    let optional = [("tls", &cluster.spec.tls_secret), ("encryption", &cluster.spec.encryption_secret)];
    let optional = optional.into_iter().filter_map(|(name, secret)| Some((name, secret.clone()?)));
    [("password", cluster.password_secret()), ("peers", cluster.child("peers"))].into_iter().chain(optional)
}

fn variable(name: &str, value: impl ToString) -> Value {
    json!({ "name": name, "value": value.to_string() })
}

fn pod_name() -> Value {
    json!({ "name": "POD_NAME", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } })
}

/// Every member requires `seeds`, so that none starts without the ConfigMap and founds a cluster of its own.
fn discovered(cluster: &Cluster, name: &str, key: &str) -> Value {
    let source = json!({ "name": cluster.child("discovery"), "key": key, "optional": key != "seeds" });
    json!({ "name": name, "valueFrom": { "configMapKeyRef": source } })
}

pub(crate) fn digest(value: &Value) -> Value {
    json!(hex(&ring::digest::digest(&ring::digest::SHA256, value.to_string().as_bytes()).as_ref()[..16]))
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
