//! The pod templates of members, configuration checks and backups, without the user's
//! [`Additions`].
//!
//! Any change to a member's template causes a rolling restart.

use crate::additions::{Additions, variable_secrets};
use crate::digest;
use crate::environment::{self, DRAIN_SECONDS, discovered, pod_name, variable};
use crate::resource::{
    Backup, Cluster, PEER_PORT, ProbeTiming, ROLE_LABEL, Restore, SpreadPolicy, group_name,
};
use crate::state::State;
use k8s_openapi::api::core::v1::{
    Capabilities, Container, ContainerPort, EmptyDirVolumeSource, HTTPGetAction,
    PodSecurityContext, PodSpec, PodTemplateSpec, Probe, ResourceRequirements, SeccompProfile,
    SecretVolumeSource, SecurityContext, TopologySpreadConstraint, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;
use std::collections::BTreeMap;

pub(crate) const SERVER_CONTAINER: &str = "corewheel";
pub(crate) const DATA_VOLUME: &str = "data";
pub(crate) const TLS_VOLUME: &str = "tls";
const TEMPORARY_VOLUME: &str = "temporary";

/// The ID of the image's user, and of its group.
const USER_ID: i64 = 999;
/// How long a member may take to stop after it has drained.
const SHUTDOWN_SECONDS: i64 = 60;
const PROBE_TIMEOUT_SECONDS: i32 = 5;
/// With fewer nodes or zones, one of them would hold a majority.
const DOMAINS_MIN: i32 = 3;

struct ProbePolicy {
    path: &'static str,
    period_seconds: i32,
    failures_max: i32,
}

/// A start may take an hour.
const STARTUP: ProbePolicy = ProbePolicy {
    path: "/livez",
    period_seconds: 5,
    failures_max: 720,
};
const LIVENESS: ProbePolicy = ProbePolicy {
    path: "/livez",
    period_seconds: 10,
    failures_max: 6,
};
const READINESS: ProbePolicy = ProbePolicy {
    path: "/readyz",
    period_seconds: 2,
    failures_max: 2,
};

/// The labels of the members of a cluster or of one group.
pub(crate) fn labels(cluster: &Cluster, group: Option<usize>) -> BTreeMap<String, String> {
    let mut labels = cluster.labels();
    labels.insert("app.kubernetes.io/name".to_owned(), "corewheel".to_owned());
    if let Some(group) = group {
        labels.insert("corewheel.io/group".to_owned(), group_name(group));
    }
    labels
}

/// The same for the members that hold data.
pub(crate) fn copy_labels(cluster: &Cluster, group: Option<usize>) -> BTreeMap<String, String> {
    let mut labels = labels(cluster, group);
    if cluster.spec.witness {
        labels.insert(ROLE_LABEL.to_owned(), "copy".to_owned());
    }
    labels
}

pub(crate) fn selector(cluster: &Cluster, group: Option<usize>) -> LabelSelector {
    LabelSelector {
        match_labels: Some(labels(cluster, group)),
        match_expressions: None,
    }
}

/// Adds the user's labels and annotations. Ours take precedence.
pub(crate) fn with_user_metadata(cluster: &Cluster, mut metadata: ObjectMeta) -> ObjectMeta {
    let pairs = [
        (&mut metadata.labels, &cluster.spec.pod_labels),
        (&mut metadata.annotations, &cluster.spec.pod_annotations),
    ];
    for (ours, theirs) in pairs {
        for (name, value) in theirs {
            let entry = ours.get_or_insert_default().entry(name.clone());
            entry.or_insert_with(|| value.clone());
        }
    }
    metadata
}

pub(crate) fn member(cluster: &Cluster, state: &State, group: usize) -> PodTemplateSpec {
    let metadata = ObjectMeta {
        labels: Some(copy_labels(cluster, Some(group))),
        annotations: Some(
            [(
                digest::ANNOTATION.to_owned(),
                member_digest(cluster, state, group),
            )]
            .into(),
        ),
        ..ObjectMeta::default()
    };
    PodTemplateSpec {
        metadata: Some(with_user_metadata(cluster, metadata)),
        spec: Some(member_spec(cluster, group)),
    }
}

/// Covers all that a member reads at startup, which includes its certificate and the values of its
/// variables.
pub(crate) fn member_digest(cluster: &Cluster, state: &State, group: usize) -> String {
    let mut spec = json!(member_spec(cluster, group));
    Additions::for_members(&cluster.spec).add_to(&mut spec);
    let certificate = cluster
        .spec
        .tls_secret
        .as_ref()
        .and_then(|name| state.secret(name, "tls.crt"));
    // The random peer secret keeps those who can read the digest from guessing a variable.
    let salt = state.secret(&cluster.child("peers"), "peer-secret");
    let variables: Vec<_> = variable_secrets(&cluster.spec)
        .map(|secret| (state.secrets.get(&secret.name), salt))
        .collect();
    let mut inputs = vec![spec, json!(certificate), json!(variables)];
    // Admission webhooks read these only when a pod is created. Without any, the digest must stay
    // that of earlier operators.
    let user_metadata = with_user_metadata(cluster, ObjectMeta::default());
    if user_metadata != ObjectMeta::default() {
        inputs.push(json!(user_metadata));
    }
    digest::compute(&json!(inputs))
}

fn member_spec(cluster: &Cluster, group: usize) -> PodSpec {
    let spread = |topology_key: &str, policy| {
        let (when_unsatisfiable, min_domains) = match policy {
            SpreadPolicy::None => return None,
            SpreadPolicy::Preferred => ("ScheduleAnyway", None),
            SpreadPolicy::Required => ("DoNotSchedule", Some(DOMAINS_MIN)),
        };
        Some(TopologySpreadConstraint {
            topology_key: topology_key.to_owned(),
            max_skew: 1,
            min_domains,
            when_unsatisfiable: when_unsatisfiable.to_owned(),
            label_selector: Some(selector(cluster, Some(group))),
            ..TopologySpreadConstraint::default()
        })
    };
    let constraints = [
        spread("kubernetes.io/hostname", cluster.spec.spread.nodes),
        spread("topology.kubernetes.io/zone", cluster.spec.spread.zones),
    ];
    PodSpec {
        topology_spread_constraints: Some(constraints.into_iter().flatten().collect()),
        init_containers: cluster
            .spec
            .restore
            .as_ref()
            .map(|source| vec![restore(cluster, source, group)]),
        ..pod_spec(cluster, server(cluster, group))
    }
}

fn server(cluster: &Cluster, group: usize) -> Container {
    let ports = cluster
        .ports()
        .chain([("peer", PEER_PORT)])
        .map(|(name, port)| ContainerPort {
            name: Some(name.to_owned()),
            container_port: port.into(),
            ..ContainerPort::default()
        });
    let probes = &cluster.spec.probes;
    Container {
        args: Some(strings(["server"])),
        env: Some(environment::of_member(cluster, group)),
        ports: Some(ports.collect()),
        startup_probe: Some(probe(cluster, &STARTUP, &probes.startup)),
        liveness_probe: Some(probe(cluster, &LIVENESS, &probes.liveness)),
        readiness_probe: Some(probe(cluster, &READINESS, &probes.readiness)),
        ..container(cluster, SERVER_CONTAINER)
    }
}

fn probe(cluster: &Cluster, policy: &ProbePolicy, timing: &ProbeTiming) -> Probe {
    let scheme = if cluster.spec.tls_secret.is_some() {
        "HTTPS"
    } else {
        "HTTP"
    };
    let request = HTTPGetAction {
        path: Some(policy.path.to_owned()),
        port: IntOrString::String("http".to_owned()),
        scheme: Some(scheme.to_owned()),
        ..HTTPGetAction::default()
    };
    Probe {
        http_get: Some(request),
        period_seconds: timing.period_seconds.or(Some(policy.period_seconds)),
        timeout_seconds: timing.timeout_seconds.or(Some(PROBE_TIMEOUT_SECONDS)),
        failure_threshold: timing.failure_threshold.or(Some(policy.failures_max)),
        ..Probe::default()
    }
}

fn restore(cluster: &Cluster, source: &Restore, group: usize) -> Container {
    let mut args = vec!["--from", &source.from, "--backup", &source.backup];
    args.push(if source.raise_counters {
        "--raise-counters"
    } else {
        "--keep-counters"
    });
    if cluster.spec.encryption_secret.is_some() {
        args.push("--encryption-key-file=/run/secrets/encryption/keys");
    }
    let env = vec![
        pod_name(),
        variable("GROUP", group_name(group)),
        discovered(cluster, "RESTORE", "restore"),
        discovered(cluster, "SEEDS", "seeds"),
    ];
    Container {
        args: Some(strings(args)),
        env: Some(env),
        ..script(cluster, "restore", include_str!("restore.sh"))
    }
}

pub(crate) fn check(cluster: &Cluster) -> PodSpec {
    let main = Container {
        args: Some(strings(["config", "check"])),
        env: Some(environment::of_check(cluster)),
        ..container(cluster, "check")
    };
    job_spec(cluster, main)
}

pub(crate) fn backup(
    cluster: &Cluster,
    backup: &Backup,
    is_sharded: bool,
    hosts: Vec<String>,
) -> PodTemplateSpec {
    let mut env: Vec<_> = cluster
        .ports()
        .map(|(name, port)| variable(&format!("{}_PORT", name.to_uppercase()), port))
        .collect();
    env.extend([
        variable("STORE", &backup.to),
        variable("KEEP", backup.keep),
        variable("SHARDED", is_sharded),
        variable("SERVICE", cluster.service_host()),
    ]);
    let main = Container {
        args: Some(hosts),
        env: Some(env),
        ..script(cluster, "backup", include_str!("backup.sh"))
    };
    let metadata = ObjectMeta {
        labels: Some(cluster.labels()),
        ..ObjectMeta::default()
    };
    PodTemplateSpec {
        metadata: Some(with_user_metadata(cluster, metadata)),
        spec: Some(job_spec(cluster, main)),
    }
}

/// A small pod that runs once, and has no claim.
fn job_spec(cluster: &Cluster, main: Container) -> PodSpec {
    let limits = [("cpu", "200m"), ("memory", "256Mi")]
        .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())));
    let resources = ResourceRequirements {
        limits: Some(limits.into()),
        ..ResourceRequirements::default()
    };
    let mut spec = pod_spec(
        cluster,
        Container {
            resources: Some(resources),
            ..main
        },
    );
    spec.restart_policy = Some("Never".to_owned());
    spec.volumes
        .get_or_insert_default()
        .push(empty_volume(DATA_VOLUME));
    spec
}

/// What all pods have in common.
fn pod_spec(cluster: &Cluster, main: Container) -> PodSpec {
    let mut volumes: Vec<_> = secrets(cluster)
        .map(|(name, secret)| secret_volume(name, secret))
        .collect();
    volumes.push(empty_volume(TEMPORARY_VOLUME));
    let security = PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: Some(USER_ID),
        run_as_group: Some(USER_ID),
        fs_group: Some(USER_ID),
        fs_group_change_policy: Some("OnRootMismatch".to_owned()),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".to_owned(),
            localhost_profile: None,
        }),
        ..PodSecurityContext::default()
    };
    PodSpec {
        // Service links would add COREWHEEL_* variables, which the server would read as settings.
        enable_service_links: Some(false),
        automount_service_account_token: Some(false),
        termination_grace_period_seconds: Some(DRAIN_SECONDS + SHUTDOWN_SECONDS),
        security_context: Some(security),
        containers: vec![main],
        volumes: Some(volumes),
        ..PodSpec::default()
    }
}

fn script(cluster: &Cluster, name: &str, source: &str) -> Container {
    // The argument after the source becomes `$0`.
    Container {
        command: Some(strings(["bash", "-c", source, name])),
        ..container(cluster, name)
    }
}

/// What all containers have in common.
fn container(cluster: &Cluster, name: &str) -> Container {
    let mount = |volume: &str, path: &str| VolumeMount {
        name: volume.to_owned(),
        mount_path: path.to_owned(),
        ..VolumeMount::default()
    };
    let mut mounts: Vec<_> = secrets(cluster)
        .map(|(volume, _)| mount(volume, &format!("/run/secrets/{volume}")))
        .collect();
    mounts.extend([mount(DATA_VOLUME, "/data"), mount(TEMPORARY_VOLUME, "/tmp")]);
    let security = SecurityContext {
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities {
            drop: Some(strings(["ALL"])),
            add: None,
        }),
        ..SecurityContext::default()
    };
    Container {
        name: name.to_owned(),
        image: Some(format!("{}:{}", cluster.spec.image, cluster.spec.version)),
        volume_mounts: Some(mounts),
        termination_message_policy: Some("FallbackToLogsOnError".to_owned()),
        security_context: Some(security),
        ..Container::default()
    }
}

/// The name of each secret volume, with its Secret.
fn secrets(cluster: &Cluster) -> impl Iterator<Item = (&'static str, String)> {
    let optional = [
        (TLS_VOLUME, &cluster.spec.tls_secret),
        ("encryption", &cluster.spec.encryption_secret),
    ];
    let optional = optional
        .into_iter()
        .filter_map(|(name, secret)| Some((name, secret.clone()?)));
    [
        ("password", cluster.password_secret()),
        ("peers", cluster.child("peers")),
    ]
    .into_iter()
    .chain(optional)
}

fn secret_volume(name: &str, secret: String) -> Volume {
    let source = SecretVolumeSource {
        secret_name: Some(secret),
        default_mode: Some(0o440),
        ..SecretVolumeSource::default()
    };
    Volume {
        name: name.to_owned(),
        secret: Some(source),
        ..Volume::default()
    }
}

fn empty_volume(name: &str) -> Volume {
    Volume {
        name: name.to_owned(),
        empty_dir: Some(EmptyDirVolumeSource::default()),
        ..Volume::default()
    }
}

fn strings<'a>(items: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    items.into_iter().map(str::to_owned).collect()
}
