//! The StatefulSet of a group's witness, which is derived from that of its copies.
//!
//! It is separate because the pods of one StatefulSet all have the same size.

use crate::environment::variable;
use crate::manifests::storage_request;
use crate::resource::{Cluster, ROLE_LABEL};
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{Container, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeMap;

const CLAIM_SIZE: &str = "1Gi";
/// The settings that size a member for its data.
const DATA_VARIABLES: [&str; 3] = [
    "COREWHEEL_MAXMEMORY",
    "COREWHEEL_THREADS",
    "COREWHEEL_DISK_LIMIT",
];

pub(crate) fn from_copies(cluster: &Cluster, mut spec: StatefulSetSpec) -> StatefulSetSpec {
    assert!(cluster.spec.witness);
    spec.replicas = Some(1);
    let pod_labels = &mut spec.template.metadata.get_or_insert_default().labels;
    for labels in [&mut spec.selector.match_labels, pod_labels] {
        labels
            .get_or_insert_default()
            .insert(ROLE_LABEL.to_owned(), "witness".to_owned());
    }
    for claim in spec.volume_claim_templates.iter_mut().flatten() {
        claim.spec.get_or_insert_default().resources = Some(storage_request(CLAIM_SIZE));
    }
    let pod = spec.template.spec.get_or_insert_default();
    // Only a copy restores a backup.
    pod.init_containers = None;
    pod.containers.iter_mut().for_each(adapt_server);
    spec
}

fn adapt_server(server: &mut Container) {
    let env = server.env.get_or_insert_default();
    env.retain(|variable| !DATA_VARIABLES.contains(&variable.name.as_str()));
    env.push(variable("COREWHEEL_WITNESS", "yes"));

    let amount = |name: &str, amount: &str| (name.to_owned(), Quantity(amount.to_owned()));
    // A CPU limit would delay its votes.
    server.resources = Some(ResourceRequirements {
        requests: Some(BTreeMap::from([amount("cpu", "100m")])),
        limits: Some(BTreeMap::from([amount("memory", "256Mi")])),
        claims: None,
    });
}
