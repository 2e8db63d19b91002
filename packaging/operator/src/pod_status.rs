//! Interprets what the kubelet and the scheduler report about a pod.

use crate::pod::SERVER_CONTAINER;
use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, Pod, PodCondition};

/// Parts of the reasons for which a container waits in vain, such as `CrashLoopBackOff`,
/// `ErrImagePull` and `InvalidImageName`.
const FAILURE_REASONS: [&str; 3] = ["BackOff", "Err", "Invalid"];

pub(crate) fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

pub(crate) fn is_server_running(pod: &Pod) -> bool {
    let server = containers(pod).find(|container| container.name == SERVER_CONTAINER);
    server
        .and_then(|container| container.state.as_ref())
        .is_some_and(|state| state.running.is_some())
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    conditions(pod).any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Whether a container keeps crashing, or cannot be pulled or configured.
pub(crate) fn has_failed(pod: &Pod) -> bool {
    let mut reasons = containers(pod).filter_map(|container| {
        container
            .state
            .as_ref()?
            .waiting
            .as_ref()?
            .reason
            .as_deref()
    });
    reasons.any(|reason| FAILURE_REASONS.iter().any(|part| reason.contains(part)))
}

/// Why a pod does not run: the output of a failed container, or a message from the kubelet or the
/// scheduler.
pub(crate) fn problem(pod: &Pod) -> &str {
    let of_container = containers(pod).find_map(container_problem);
    let of_pod = pod
        .status
        .as_ref()
        .and_then(|status| status.message.as_deref());
    let of_condition = conditions(pod).find_map(|condition| condition.message.as_deref());
    of_container
        .or(of_pod)
        .or(of_condition)
        .map_or("it is starting", str::trim)
}

/// The output of the last run explains a crash loop better than the kubelet's reason to wait.
fn container_problem(container: &ContainerStatus) -> Option<&str> {
    let state = container.state.as_ref();
    let waiting = state.and_then(|state| state.waiting.as_ref()?.message.as_deref());
    final_output(state)
        .or(final_output(container.last_state.as_ref()))
        .or(waiting)
}

fn final_output(state: Option<&ContainerState>) -> Option<&str> {
    state?.terminated.as_ref()?.message.as_deref()
}

/// In the order in which they run.
fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    lists.flatten().flatten()
}

fn conditions(pod: &Pod) -> impl Iterator<Item = &PodCondition> {
    pod.status
        .iter()
        .flat_map(|status| &status.conditions)
        .flatten()
}
