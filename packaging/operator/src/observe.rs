//! Reads the [`State`] of a cluster from Kubernetes and from its members, without a cache.

use crate::additions::variable_secrets;
use crate::admin::{Endpoint, InvalidCertificate, WrongPassword};
use crate::kubernetes::{Kubernetes, Namespaced, annotation, label};
use crate::pod::{DATA_VOLUME, SERVER_CONTAINER, TLS_VOLUME};
use crate::resource::{
    CLUSTER_LABEL, Cluster, GROUPS_MAX, REPLICAS_MAX, RETIRED_LABEL, gibibytes, group_name,
};
use crate::state::{self, Claim, Group, Member, PartitionMap, Report, State};
use crate::{digest, leader_service, pod_status};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::ListParams;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::SocketAddr;

const OBJECTS_MAX: u32 = 1000;
/// What `kubectl rollout restart` sets in a pod template.
const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

/// The objects that have the cluster's label, by name.
struct Objects {
    stateful_sets: BTreeMap<String, StatefulSet>,
    claims: BTreeMap<String, PersistentVolumeClaim>,
    pods: BTreeMap<String, Pod>,
}

pub(crate) async fn observe(kube: &Kubernetes, cluster: &Cluster) -> Result<State> {
    let objects = Objects {
        stateful_sets: list(kube, cluster).await?,
        claims: list(kube, cluster).await?,
        pods: list(kube, cluster).await?,
    };
    let discovery = kube
        .api::<ConfigMap>()
        .get_opt(&cluster.child("discovery"))
        .await?;
    let is_founded = discovery
        .and_then(|map| map.data)
        .is_some_and(|data| data.contains_key("join"));
    let mut state = State {
        is_founded,
        leader_service: leader_service::observe(kube, cluster).await?,
        ..State::default()
    };

    for name in secrets_in_use(cluster, &objects) {
        if let Some(secret) = kube.api::<Secret>().get_opt(&name).await? {
            let data = secret
                .data
                .into_iter()
                .flatten()
                .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()));
            state.secrets.insert(name, data.collect());
        }
    }
    state.groups = (0..GROUPS_MAX)
        .map(|index| group(cluster, &state, &objects, index))
        .collect::<Result<_>>()?;
    read_reports(&mut state).await?;
    state.map = read_map(&state.groups[0]).await;
    Ok(state)
}

async fn list<K: Namespaced + Clone + Debug + DeserializeOwned>(
    kube: &Kubernetes,
    cluster: &Cluster,
) -> Result<BTreeMap<String, K>> {
    let params = ListParams::default()
        .labels(&format!("{CLUSTER_LABEL}={}", cluster.name))
        .limit(OBJECTS_MAX);
    let list = kube.api::<K>().list(&params).await?;
    let is_complete = list
        .metadata
        .continue_
        .as_ref()
        .is_none_or(String::is_empty);
    ensure!(
        is_complete,
        "the cluster has over {OBJECTS_MAX} objects of kind {}",
        K::kind(&())
    );
    Ok(list
        .into_iter()
        .map(|object| (object.name_any(), object))
        .collect())
}

fn secrets_in_use(cluster: &Cluster, objects: &Objects) -> BTreeSet<String> {
    let mut names = BTreeSet::from([cluster.password_secret(), cluster.child("peers")]);
    names.extend(
        cluster
            .spec
            .tls_secret
            .iter()
            .chain(&cluster.spec.encryption_secret)
            .cloned(),
    );
    names.extend(variable_secrets(&cluster.spec).map(|secret| secret.name));
    // During a rolling restart, some pods still have the previous certificate.
    names.extend(
        objects
            .pods
            .values()
            .filter_map(tls_secret)
            .map(str::to_owned),
    );
    names
}

fn group(cluster: &Cluster, state: &State, objects: &Objects, index: usize) -> Result<Group> {
    let witness_set = objects.stateful_sets.get(&cluster.witness_set(index));
    let mut group = Group {
        index,
        has_witness_set: witness_set.is_some(),
        ..Group::default()
    };
    for ordinal in 0..REPLICAS_MAX {
        let name = format!("{DATA_VOLUME}-{}", cluster.pod_name(index, ordinal));
        if let Some(live) = objects.claims.get(&name) {
            group.claims.insert(ordinal, claim(live));
        }
    }

    let stateful_set = objects
        .stateful_sets
        .get(&cluster.child(&group_name(index)));
    let Some(spec) = stateful_set.and_then(|set| set.spec.as_ref()) else {
        return Ok(group);
    };
    let members = cluster.first_copy() + usize::try_from(spec.replicas.unwrap_or(0))?;
    ensure!(
        members <= REPLICAS_MAX,
        "the StatefulSet of group {} was scaled beyond {REPLICAS_MAX} replicas",
        group.name()
    );
    let template = spec.template.metadata.clone().unwrap_or_default();
    let witness_template = witness_set
        .and_then(|set| set.spec.as_ref()?.template.metadata.clone())
        .unwrap_or_default();
    for ordinal in 0..members {
        let name = cluster.pod_name(index, ordinal);
        let pod = objects.pods.get(&name);
        let is_witness = ordinal < cluster.first_copy();
        let template = if is_witness {
            &witness_template
        } else {
            &template
        };
        group
            .members
            .push(member(cluster, state, name, pod, template));
    }
    let claim_template = spec.volume_claim_templates.iter().flatten().next();
    group.stateful_set = Some(state::StatefulSet {
        uid: stateful_set.and_then(ResourceExt::uid).unwrap_or_default(),
        claim_size: claim_template
            .and_then(requested_size)
            .unwrap_or_default()
            .to_owned(),
        template_digest: digest::stored_in(&template).to_owned(),
    });
    Ok(group)
}

fn claim(claim: &PersistentVolumeClaim) -> Claim {
    let phase = claim
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let is_bound = phase == Some("Bound");
    Claim {
        name: claim.name_any(),
        is_retired: label(&claim.metadata, RETIRED_LABEL).is_some(),
        is_deleted: claim.metadata.deletion_timestamp.is_some(),
        is_lost: phase == Some("Lost"),
        gibibytes: if is_bound {
            requested_size(claim).and_then(gibibytes)
        } else {
            None
        },
    }
}

fn requested_size(claim: &PersistentVolumeClaim) -> Option<&str> {
    let requests = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
    Some(&requests.get("storage")?.0)
}

/// `template` is the metadata that a new pod of its StatefulSet would get.
fn member(
    cluster: &Cluster,
    state: &State,
    name: String,
    pod: Option<&Pod>,
    template: &ObjectMeta,
) -> Member {
    let mut member = Member {
        peer_address: cluster.peer_address(&name),
        name,
        ..Member::default()
    };
    let Some(pod) = pod.filter(|pod| pod.metadata.deletion_timestamp.is_none()) else {
        return Member {
            error: "its pod is missing or terminating".to_owned(),
            ..member
        };
    };
    let differs = |name| annotation(&pod.metadata, name) != annotation(template, name);
    let is_running = pod_status::is_server_running(pod);
    member.pod = Some(state::Pod {
        uid: pod.uid().unwrap_or_default(),
        resource_version: pod.resource_version().unwrap_or_default(),
        is_outdated: differs(digest::ANNOTATION) || differs(RESTART_ANNOTATION),
        is_running,
        is_ready: pod_status::is_ready(pod),
    });
    if !is_running {
        return Member {
            error: pod_status::problem(pod).to_owned(),
            has_failed: pod_status::has_failed(pod),
            ..member
        };
    }
    match endpoint(cluster, state, pod) {
        Ok(endpoint) => member.endpoint = Some(endpoint),
        Err(error) => member.error = error.to_string(),
    }
    member
}

/// Uses the pod's own port and certificate, which differ from the spec's during a rolling restart.
fn endpoint(cluster: &Cluster, state: &State, pod: &Pod) -> Result<Endpoint> {
    let secret = |name: &str, key| {
        state
            .secret(name, key)
            .with_context(|| format!("there is no Secret {name} with the key {key}"))
    };
    let port = http_port(pod).context("it has no HTTP port")?;
    let ip = pod
        .status
        .as_ref()
        .and_then(|status| status.pod_ip.as_deref())
        .unwrap_or_default();
    Ok(Endpoint {
        address: SocketAddr::new(
            ip.parse().context("its pod has no address")?,
            port.try_into()?,
        ),
        host: cluster.service_host(),
        password: secret(&cluster.password_secret(), "password")?
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned(),
        authorities: tls_secret(pod)
            .map(|name| secret(name, "ca.crt"))
            .transpose()?
            .map(str::to_owned),
    })
}

fn http_port(pod: &Pod) -> Option<i32> {
    let server = pod
        .spec
        .as_ref()?
        .containers
        .iter()
        .find(|container| container.name == SERVER_CONTAINER)?;
    let port = server
        .ports
        .as_ref()?
        .iter()
        .find(|port| port.name.as_deref() == Some("http"))?;
    Some(port.container_port)
}

fn tls_secret(pod: &Pod) -> Option<&str> {
    let volume = pod
        .spec
        .as_ref()?
        .volumes
        .as_ref()?
        .iter()
        .find(|volume| volume.name == TLS_VOLUME)?;
    volume.secret.as_ref()?.secret_name.as_deref()
}

async fn read_reports(state: &mut State) -> Result<()> {
    let mut requests = Vec::new();
    for member in state.groups.iter_mut().flat_map(|group| &mut group.members) {
        if let Some(endpoint) = member.endpoint.clone() {
            requests.push((
                member,
                tokio::spawn(async move { endpoint.get::<Report>("").await }),
            ));
        }
    }
    for (member, request) in requests {
        match request.await? {
            Ok(report) => member.report = Some(report),
            Err(error) => {
                member.error = format!("{error:#}");
                member.has_invalid_certificate = error.is::<InvalidCertificate>();
                let needs_renewal = member.has_invalid_certificate && !member.is_outdated();
                member.has_failed = needs_renewal || error.is::<WrongPassword>();
            }
        }
    }
    Ok(())
}

async fn read_map(first: &Group) -> Option<PartitionMap> {
    let (leader, report) = first.leader()?;
    if report.sharding.is_none() {
        return Some(PartitionMap::default());
    }
    leader
        .endpoint
        .as_ref()?
        .get::<PartitionMap>("/groups")
        .await
        .ok()
        .filter(|map| map.is_current)
}
