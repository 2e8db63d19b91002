//! The user's fields from `spec.pod` and `spec.container`.
//!
//! They stay JSON, and are merged into an object after it has been serialized. Parsing them would
//! drop a misspelled field, which the API server must see in order to reject it.

use crate::resource::Spec;
use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, VolumeMount};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

type Fields = Map<String, Value>;

pub(crate) struct Additions {
    pod: Fields,
    container: Fields,
}

/// A Secret from which the containers take variables.
pub(crate) struct VariableSecret {
    pub(crate) name: String,
    pub(crate) is_optional: bool,
}

impl Additions {
    pub(crate) fn for_members(spec: &Spec) -> Additions {
        Additions {
            pod: spec.pod.clone(),
            container: spec.container.clone(),
        }
    }

    pub(crate) fn for_witnesses(spec: &Spec) -> Additions {
        let mut additions = Additions::for_members(spec);
        additions.container.remove("resources");
        additions
    }

    /// A pod that runs once must fit beside the members, so it takes neither their size nor their
    /// affinity to other pods.
    pub(crate) fn for_jobs(spec: &Spec) -> Additions {
        let mut additions = Additions::for_members(spec);
        additions.container.remove("resources");
        if let Some(Value::Object(affinity)) = additions.pod.get_mut("affinity") {
            affinity.retain(|kind, _| kind == "nodeAffinity");
        }
        additions
    }

    /// Merges the fields into a serialized `PodSpec`, and into each of its containers.
    pub(crate) fn add_to(&self, pod_spec: &mut Value) {
        for list in ["initContainers", "containers"] {
            let containers = pod_spec.get_mut(list).and_then(Value::as_array_mut);
            for container in containers.into_iter().flatten() {
                merge(container, &self.container);
            }
        }
        merge(pod_spec, &self.pod);
    }
}

/// Lists are appended, and the fields of an object replace those of the same name.
fn merge(object: &mut Value, fields: &Fields) {
    for (name, value) in fields {
        match (&mut object[name], value.clone()) {
            (Value::Array(ours), Value::Array(theirs)) => ours.extend(theirs),
            (Value::Object(ours), Value::Object(theirs)) => ours.extend(theirs),
            (ours, theirs) => *ours = theirs,
        }
    }
}

pub(crate) fn variable_secrets(spec: &Spec) -> impl Iterator<Item = VariableSecret> {
    let single_keys = container_list::<EnvVar>(spec, "env")
        .filter_map(|variable| variable.value_from?.secret_key_ref);
    let single_keys = single_keys.map(|key| VariableSecret {
        name: key.name,
        is_optional: key.optional == Some(true),
    });

    let whole_secrets =
        container_list::<EnvFromSource>(spec, "envFrom").filter_map(|source| source.secret_ref);
    let whole_secrets = whole_secrets.map(|secret| VariableSecret {
        name: secret.name,
        is_optional: secret.optional == Some(true),
    });

    single_keys
        .chain(whole_secrets)
        .filter(|secret| !secret.name.is_empty())
}

pub(crate) fn volume_mounts(spec: &Spec) -> impl Iterator<Item = VolumeMount> {
    container_list(spec, "volumeMounts")
}

/// Skips malformed entries. The API server reports those when it validates the manifests.
fn container_list<T: DeserializeOwned>(spec: &Spec, field: &str) -> impl Iterator<Item = T> {
    let entries = spec.container.get(field).and_then(Value::as_array);
    entries
        .into_iter()
        .flatten()
        .filter_map(|entry| T::deserialize(entry).ok())
}
