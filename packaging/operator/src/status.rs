//! Reports the outcome of a pass in the log, in events and in the resource's conditions.

use crate::kubernetes::{Kubernetes, MANAGER};
use crate::resource::{Cluster, Status};
use crate::state::State;
use crate::step::Decision;
use anyhow::Result;
use k8s_openapi::api::core::v1::{Event, EventSource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;

const MESSAGE_BYTES_MAX: usize = 1024;

/// `state` is `None` if the cluster could not be observed.
pub(crate) async fn report(
    kube: &Kubernetes,
    cluster: &Cluster,
    state: Option<&State>,
    decision: &Decision,
) -> Result<()> {
    let (reason, mut message) = describe(decision);
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    let is_ready = *decision == Decision::Ready;
    let is_stalled = matches!(decision, Decision::Stalled(..));

    // A stalled cluster repeats its decision in every pass.
    let is_new = cluster
        .status
        .condition("Ready")
        .is_none_or(|previous| previous.message != message);
    if matches!(decision, Decision::Run(_)) || (is_stalled && is_new) {
        eprintln!("{}: {reason}: {message}", cluster.name);
        let severity = if is_stalled { "Warning" } else { "Normal" };
        if let Err(error) = publish_event(kube, cluster, severity, reason, &message).await {
            eprintln!("{}: cannot publish an event: {error}", cluster.name);
        }
    }

    let is_available = state.map(State::is_available);
    let availability = if is_available == Some(true) {
        "Serving"
    } else {
        "NoLeaderKnown"
    };
    let status = Status {
        observed_generation: cluster.generation,
        version: if is_ready {
            cluster.spec.version.clone()
        } else {
            cluster.status.version.clone()
        },
        conditions: vec![
            condition(cluster, "Ready", Some(is_ready), reason, &message),
            condition(cluster, "Available", is_available, availability, ""),
            condition(
                cluster,
                "Stalled",
                Some(is_stalled),
                reason,
                if is_stalled { &message } else { "" },
            ),
        ],
    };
    if status != cluster.status {
        kube.clusters()
            .patch_status(
                &cluster.name,
                &PatchParams::default(),
                &Patch::Merge(json!({ "status": status })),
            )
            .await?;
    }
    Ok(())
}

/// The reason and message of the `Ready` condition.
fn describe(decision: &Decision) -> (&'static str, String) {
    match decision {
        Decision::Run(step) => step.describe(),
        Decision::Wait(message) => ("Waiting", message.clone()),
        Decision::Stalled(reason, message) => (*reason, message.clone()),
        Decision::Paused => ("Paused", "spec.paused is set".to_owned()),
        Decision::Ready => ("Ready", "the cluster matches its spec".to_owned()),
    }
}

fn condition(
    cluster: &Cluster,
    kind: &str,
    value: Option<bool>,
    reason: &str,
    message: &str,
) -> Condition {
    let status = match value {
        Some(true) => "True",
        Some(false) => "False",
        None => "Unknown",
    };
    let unchanged = cluster
        .status
        .condition(kind)
        .filter(|previous| previous.status == status);
    Condition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        observed_generation: Some(cluster.generation),
        last_transition_time: unchanged.map_or_else(
            || Time(Timestamp::now()),
            |previous| previous.last_transition_time.clone(),
        ),
    }
}

async fn publish_event(
    kube: &Kubernetes,
    cluster: &Cluster,
    severity: &str,
    reason: &str,
    message: &str,
) -> Result<()> {
    let now = Time(Timestamp::now());
    let event = Event {
        metadata: ObjectMeta {
            generate_name: Some(cluster.child("")),
            ..ObjectMeta::default()
        },
        involved_object: cluster.object_reference(),
        source: Some(EventSource {
            component: Some(MANAGER.to_owned()),
            host: None,
        }),
        type_: Some(severity.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        first_timestamp: Some(now.clone()),
        last_timestamp: Some(now),
        count: Some(1),
        ..Event::default()
    };
    kube.api::<Event>()
        .create(&PostParams::default(), &event)
        .await?;
    Ok(())
}
