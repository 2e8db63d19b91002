//! Reads the [`State`] of a cluster from Kubernetes and from its members, without a cache.

use crate::admin::{Endpoint, WrongPassword};
use crate::kubernetes::{Kubernetes, items, text};
use crate::resource::{CLUSTER_LABEL, Cluster, DIGEST_ANNOTATION, GROUPS_MAX, REPLICAS_MAX, RETIRED_LABEL, gibibytes, group_name};
use crate::state::{Claim, Group, Member, PartitionMap, Pod, Report, State, StatefulSet};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::ResourceExt;
use kube::api::ListParams;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

const OBJECTS_MAX: u32 = 1000;
/// What `kubectl rollout restart` sets in a pod template.
const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

type Objects = BTreeMap<String, Value>;

pub(crate) async fn observe(kube: &Kubernetes, cluster: &Cluster) -> Result<State> {
    let sets = list(kube, cluster, "apps/v1", "StatefulSet").await?;
    let claims = list(kube, cluster, "v1", "PersistentVolumeClaim").await?;
    let pods = list(kube, cluster, "v1", "Pod").await?;
    let discovery = kube.api::<ConfigMap>().get_opt(&cluster.child("discovery")).await?;
    let mut state =
        State { is_founded: discovery.and_then(|map| map.data).is_some_and(|data| data.contains_key("join")), ..State::default() };

    let mut names = BTreeSet::from([cluster.password_secret(), cluster.child("peers")]);
    names.extend(cluster.spec.tls_secret.iter().chain(&cluster.spec.encryption_secret).cloned());
    names.extend(cluster.variable_secrets().map(|(name, _)| name.to_owned()));
    names.extend(pods.values().filter_map(tls_secret).map(str::to_owned));
    for name in names {
        if let Some(secret) = kube.api::<Secret>().get_opt(&name).await? {
            let data = secret.data.into_iter().flatten().map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()));
            state.secrets.insert(name, data.collect());
        }
    }

    for index in 0..GROUPS_MAX {
        let claim = |ordinal| Some((ordinal, claim(claims.get(&format!("data-{}", cluster.pod_name(index, ordinal)))?)));
        let mut group = Group { index, claims: (0..REPLICAS_MAX).filter_map(claim).collect(), ..Group::default() };
        if let Some(spec) = sets.get(&cluster.child(&group_name(index))).map(|set| &set["spec"]) {
            let (size, template) = (spec["replicas"].as_u64().unwrap_or(0) as usize, &spec["template"]);
            ensure!(size <= REPLICAS_MAX, "the StatefulSet of group {} was scaled beyond {REPLICAS_MAX} replicas", group.name());
            group.members = (0..size).map(|ordinal| member(cluster, &state, cluster.pod_name(index, ordinal), &pods, template)).collect();
            let claim_size = claim_size(&spec["volumeClaimTemplates"][0]).to_owned();
            group.stateful_set = Some(StatefulSet { claim_size, template_digest: digest_of(template).to_owned() });
        }
        state.groups.push(group);
    }
    read_reports(&mut state).await?;
    state.map = read_map(&state.groups[0]).await;
    Ok(state)
}

async fn list(kube: &Kubernetes, cluster: &Cluster, api_version: &str, kind: &str) -> Result<Objects> {
    let params = ListParams::default().labels(&format!("{CLUSTER_LABEL}={}", cluster.name)).limit(OBJECTS_MAX);
    let list = kube.api_for(&json!({ "apiVersion": api_version, "kind": kind })).list(&params).await?;
    ensure!(list.metadata.continue_.as_ref().is_none_or(String::is_empty), "the cluster has over {OBJECTS_MAX} objects of kind {kind}");
    Ok(list.into_iter().map(|object| (object.name_any(), json!(object))).collect())
}

fn claim(claim: &Value) -> Claim {
    Claim {
        name: text(&claim["metadata"]["name"]).to_owned(),
        is_retired: claim["metadata"]["labels"][RETIRED_LABEL].is_string(),
        is_deleted: claim["metadata"]["deletionTimestamp"].is_string(),
        is_lost: claim["status"]["phase"] == "Lost",
        gibibytes: gibibytes(claim_size(claim)).filter(|_| claim["status"]["phase"] == "Bound"),
    }
}

fn claim_size(claim: &Value) -> &str {
    text(&claim["spec"]["resources"]["requests"]["storage"])
}

fn member(cluster: &Cluster, state: &State, name: String, pods: &Objects, template: &Value) -> Member {
    let mut member = Member { peer_address: cluster.peer_address(&name), name, ..Member::default() };
    let Some(pod) = pods.get(&member.name).filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) else {
        return Member { error: "its pod is missing or terminating".to_owned(), ..member };
    };
    let is_running =
        items(&pod["status"]["containerStatuses"]).any(|each| each["name"] == "corewheel" && each["state"]["running"].is_object());
    member.pod = Some(Pod {
        uid: text(&pod["metadata"]["uid"]).to_owned(),
        resource_version: text(&pod["metadata"]["resourceVersion"]).to_owned(),
        is_outdated: [DIGEST_ANNOTATION, RESTART_ANNOTATION]
            .iter()
            .any(|name| pod["metadata"]["annotations"][name] != template["metadata"]["annotations"][name]),
        is_running,
        is_ready: items(&pod["status"]["conditions"]).any(|condition| condition["type"] == "Ready" && condition["status"] == "True"),
    });
    match endpoint(cluster, state, pod) {
        _ if !is_running => (member.error, member.has_failed) = (pod_problem(pod).to_owned(), has_failed(pod)),
        Ok(endpoint) => member.endpoint = Some(endpoint),
        Err(error) => member.error = error.to_string(),
    }
    member
}

/// Uses the pod's own port and certificate, which differ from the spec's during a rolling restart.
fn endpoint(cluster: &Cluster, state: &State, pod: &Value) -> Result<Endpoint> {
    let secret = |name: &str, key| state.secret(name, key).with_context(|| format!("there is no Secret {name} with the key {key}"));
    let mut ports = items(&pod["spec"]["containers"]).filter(|each| each["name"] == "corewheel").flat_map(|each| items(&each["ports"]));
    let port = ports.find(|port| port["name"] == "http").and_then(|port| port["containerPort"].as_u64()).context("it has no HTTP port")?;
    Ok(Endpoint {
        address: SocketAddr::new(text(&pod["status"]["podIP"]).parse().context("its pod has no address")?, port.try_into()?),
        host: cluster.service_host(),
        password: secret(&cluster.password_secret(), "password")?.lines().next().unwrap_or_default().to_owned(),
        authorities: tls_secret(pod).map(|name| secret(name, "ca.crt")).transpose()?.map(str::to_owned),
    })
}

fn tls_secret(pod: &Value) -> Option<&str> {
    items(&pod["spec"]["volumes"]).find(|volume| volume["name"] == "tls")?["secret"]["secretName"].as_str()
}

pub(crate) fn digest_of(object: &Value) -> &str {
    text(&object["metadata"]["annotations"][DIGEST_ANNOTATION])
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["status"]["initContainerStatuses"]).chain(items(&pod["status"]["containerStatuses"]))
}

/// Whether a container keeps crashing, or cannot be pulled or configured.
pub(crate) fn has_failed(pod: &Value) -> bool {
    let mut reasons = containers(pod).map(|each| text(&each["state"]["waiting"]["reason"]));
    reasons.any(|reason| ["BackOff", "Err", "Invalid"].iter().any(|word| reason.contains(word)))
}

/// Why a pod does not run: the output of a failed container, or a message from the kubelet or the scheduler.
pub(crate) fn pod_problem(pod: &Value) -> &str {
    let status = &pod["status"];
    let states =
        containers(pod).flat_map(|each| [&each["state"]["terminated"], &each["lastState"]["terminated"], &each["state"]["waiting"]]);
    states.chain([status]).chain(items(&status["conditions"])).find_map(|each| each["message"].as_str()).map_or("it is starting", str::trim)
}

async fn read_reports(state: &mut State) -> Result<()> {
    let mut requests = Vec::new();
    for member in state.groups.iter_mut().flat_map(|group| &mut group.members) {
        if let Some(endpoint) = member.endpoint.clone() {
            requests.push((member, tokio::spawn(async move { endpoint.get::<Report>("").await })));
        }
    }
    for (member, request) in requests {
        match request.await? {
            Ok(report) => member.report = Some(report),
            Err(error) => (member.error, member.has_failed) = (format!("{error:#}"), error.is::<WrongPassword>()),
        }
    }
    Ok(())
}

async fn read_map(first: &Group) -> Option<PartitionMap> {
    let (leader, report) = first.leader()?;
    if report.sharding.is_none() {
        return Some(PartitionMap::default());
    }
    leader.endpoint.as_ref()?.get::<PartitionMap>("/groups").await.ok().filter(|map| map.is_current)
}
