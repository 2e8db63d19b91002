//! The custom resource, and the names derived from it. `packaging/kubernetes/operator/crd.yaml` has its defaults and validation rules.

use crate::kubernetes::items;
use kube::api::Object;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

pub(crate) const API_VERSION: &str = "corewheel.io/v1alpha1";
pub(crate) const KIND: &str = "CorewheelCluster";
pub(crate) const CLUSTER_LABEL: &str = "corewheel.io/cluster";
/// The digest of the manifest or pod template that an object was made from.
pub(crate) const DIGEST_ANNOTATION: &str = "corewheel.io/digest";
/// Marks the claim of a member that leaves the cluster. Its data directory cannot join again.
pub(crate) const RETIRED_LABEL: &str = "corewheel.io/retired";
pub(crate) const PEER_PORT: u16 = 7379;
pub(crate) const GROUPS_MAX: usize = 64;
pub(crate) const REPLICAS_MAX: usize = 7;

#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) name: String,
    pub(crate) namespace: String,
    uid: String,
    pub(crate) generation: i64,
    pub(crate) spec: Spec,
    pub(crate) status: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) image: String,
    pub(crate) version: String,
    pub(crate) finalize_version: Option<String>,
    pub(crate) groups: usize,
    pub(crate) replicas: usize,
    pub(crate) paused: bool,
    pub(crate) ports: BTreeMap<String, u16>,
    pub(crate) password_secret: Option<String>,
    pub(crate) tls_secret: Option<String>,
    pub(crate) encryption_secret: Option<String>,
    pub(crate) storage: Storage,
    pub(crate) backup: Option<Backup>,
    pub(crate) restore: Option<Restore>,
    pub(crate) settings: BTreeMap<String, Value>,
    /// Fields of the pod and of its container, in Kubernetes' formats.
    pub(crate) pod: Map<String, Value>,
    pub(crate) container: Map<String, Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Storage {
    pub(crate) size: String,
    pub(crate) class_name: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Backup {
    pub(crate) to: String,
    pub(crate) schedule: String,
    pub(crate) keep: u32,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Restore {
    pub(crate) from: String,
    pub(crate) backup: String,
    pub(crate) raise_counters: bool,
}

impl From<Object<Spec, Value>> for Cluster {
    fn from(Object { metadata, spec, status, .. }: Object<Spec, Value>) -> Cluster {
        Cluster {
            name: metadata.name.unwrap_or_default(),
            namespace: metadata.namespace.unwrap_or_default(),
            uid: metadata.uid.unwrap_or_default(),
            generation: metadata.generation.unwrap_or_default(),
            spec,
            status: status.unwrap_or_default(),
        }
    }
}

impl Cluster {
    pub(crate) fn reference(&self) -> Value {
        json!({ "apiVersion": API_VERSION, "kind": KIND, "name": self.name, "uid": self.uid })
    }

    pub(crate) fn child(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.name)
    }

    pub(crate) fn password_secret(&self) -> String {
        self.spec.password_secret.clone().unwrap_or_else(|| self.child("password"))
    }

    /// The Secrets from which `spec.container` takes variables, each with whether it is optional.
    pub(crate) fn variable_secrets(&self) -> impl Iterator<Item = (&str, bool)> {
        let list = |field| self.spec.container.get(field).into_iter().flat_map(items);
        let sources = list("env").map(|entry| &entry["valueFrom"]["secretKeyRef"]).chain(list("envFrom").map(|entry| &entry["secretRef"]));
        sources.filter_map(|source| Some((source["name"].as_str().filter(|name| !name.is_empty())?, source["optional"] == true)))
    }

    pub(crate) fn pod_name(&self, group: usize, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.child(&group_name(group)))
    }

    /// The name that the certificate must have.
    pub(crate) fn service_host(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }

    pub(crate) fn pod_host(&self, pod: &str) -> String {
        format!("{pod}.{}.{}.svc", self.child("nodes"), self.namespace)
    }

    pub(crate) fn peer_address(&self, pod: &str) -> String {
        format!("{}:{PEER_PORT}", self.pod_host(pod))
    }

    /// The enabled client ports, by name.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (&str, u16)> {
        self.spec
            .ports
            .iter()
            .map(|(name, port)| (name.as_str(), *port))
            .filter(|(name, _)| *name != "tls" || self.spec.tls_secret.is_some())
    }
}

pub(crate) fn group_name(index: usize) -> String {
    if index == 0 { "main".to_owned() } else { format!("g{index}") }
}

/// Parses a volume size in the units that the resource allows.
pub(crate) fn gibibytes(size: &str) -> Option<u64> {
    [("Gi", 1), ("Ti", 1024)].into_iter().find_map(|(unit, factor)| size.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(factor))
}
