//! Reports the outcome of a pass in the log, in events and in the resource's conditions.

use crate::kubernetes::{Kubernetes, MANAGER, items};
use crate::resource::Cluster;
use crate::state::State;
use crate::step::Decision;
use anyhow::Result;
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;

const MESSAGE_BYTES_MAX: usize = 1024;

/// `state` is `None` if the cluster could not be observed.
pub(crate) async fn report(kube: &Kubernetes, cluster: &Cluster, state: Option<&State>, decision: &Decision) -> Result<()> {
    let (reason, mut message) = match decision {
        Decision::Run(step) => step.describe(),
        Decision::Wait(message) => ("Waiting", message.clone()),
        Decision::Stalled(reason, message) => (*reason, message.clone()),
        Decision::Paused => ("Paused", "spec.paused is set".to_owned()),
        Decision::Ready => ("Ready", "the cluster matches its spec".to_owned()),
    };
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    let previous = |kind: &str| items(&cluster.status["conditions"]).find(|condition| condition["type"] == kind);
    let (is_ready, is_stalled) = (*decision == Decision::Ready, matches!(decision, Decision::Stalled(..)));
    let is_new = previous("Ready").is_none_or(|condition| condition["message"] != message);
    if matches!(decision, Decision::Run(_)) || is_stalled && is_new {
        eprintln!("{}: {reason}: {message}", cluster.name);
        if let Err(error) = publish_event(kube, cluster, if is_stalled { "Warning" } else { "Normal" }, reason, &message).await {
            eprintln!("{}: cannot publish an event: {error}", cluster.name);
        }
    }

    let condition = |kind, value: Option<bool>, reason: &str, message: &str| {
        let status = value.map_or("Unknown", |value| if value { "True" } else { "False" });
        let since = previous(kind).filter(|old| old["status"] == status).map(|old| old["lastTransitionTime"].clone());
        json!({
            "type": kind, "status": status, "reason": reason, "message": message, "observedGeneration": cluster.generation,
            "lastTransitionTime": since.unwrap_or_else(|| json!(Time(Timestamp::now()))),
        })
    };
    let available = state.map(State::is_available);
    let status = json!({
        "observedGeneration": cluster.generation,
        "version": if is_ready { &cluster.spec.version } else { cluster.status["version"].as_str().unwrap_or_default() },
        "conditions": [
            condition("Ready", Some(is_ready), reason, &message),
            condition("Available", available, if available == Some(true) { "Serving" } else { "NoLeaderKnown" }, ""),
            condition("Stalled", Some(is_stalled), reason, if is_stalled { &message } else { "" }),
        ],
    });
    if status != cluster.status {
        kube.clusters().patch_status(&cluster.name, &PatchParams::default(), &Patch::Merge(json!({ "status": status }))).await?;
    }
    Ok(())
}

async fn publish_event(kube: &Kubernetes, cluster: &Cluster, severity: &str, reason: &str, message: &str) -> Result<()> {
    let (mut object, now) = (cluster.reference(), Time(Timestamp::now()));
    object["namespace"] = json!(cluster.namespace);
    let event = json!({
        "metadata": { "generateName": cluster.child("") }, "involvedObject": object, "source": { "component": MANAGER },
        "type": severity, "reason": reason, "message": message, "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    });
    kube.api::<Event>().create(&PostParams::default(), &serde_json::from_value(event)?).await?;
    Ok(())
}
