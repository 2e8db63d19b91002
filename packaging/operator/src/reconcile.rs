//! The control loop of one cluster.

use crate::kubernetes::{Kubernetes, describe};
use crate::resource::Cluster;
use crate::state::State;
use crate::step::Decision;
use crate::{execute, leader_service, observe, plan, prepare, status};
use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use std::time::Duration;

const BUSY_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(3);

/// Returns when the resource is deleted. Kubernetes then removes the objects that it owns.
pub(crate) async fn run(kube: Kubernetes, name: String) {
    loop {
        let result = match kube.clusters().get_opt(&name).await {
            Ok(Some(cluster)) if cluster.metadata.deletion_timestamp.is_none() => {
                pass(&kube, &Cluster::from(cluster)).await
            }
            Ok(_) => return,
            Err(error) => Err(error.into()),
        };
        if let Err(error) = &result {
            eprintln!("{name}: {}", describe(error));
        }
        let is_busy = matches!(result, Ok(Decision::Run(_) | Decision::Wait(_)));
        tokio::time::sleep(if is_busy {
            BUSY_INTERVAL
        } else {
            IDLE_INTERVAL
        })
        .await;
    }
}

async fn pass(kube: &Kubernetes, cluster: &Cluster) -> Result<Decision> {
    let state = observe::observe(kube, cluster).await;
    let failed = |error: &anyhow::Error| Decision::Stalled("RequestFailed", describe(error));
    let decision = match &state {
        Ok(state) => advance(kube, cluster, state)
            .await
            .unwrap_or_else(|error| failed(&error)),
        Err(error) => failed(error),
    };
    status::report(kube, cluster, state.as_ref().ok(), &decision).await?;
    Ok(decision)
}

async fn advance(kube: &Kubernetes, cluster: &Cluster, state: &State) -> Result<Decision> {
    // Clients need the leader even while the cluster is paused or its spec is invalid.
    let decision = if let Some(step) = leader_service::follow_leader(state, Timestamp::now()) {
        Decision::Run(step)
    } else if cluster.spec.paused {
        Decision::Paused
    } else {
        let preparation = prepare::decide(kube, cluster, state).await?;
        preparation.unwrap_or_else(|| plan::decide(cluster, state))
    };
    match decision {
        Decision::Run(step) => execute::execute(kube, cluster, state, step).await,
        other => Ok(other),
    }
}
