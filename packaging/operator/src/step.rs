//! The outcome of a pass, and the changes that the operator can make.

use crate::kubernetes::{Manifest, ObjectId};
use crate::leader_service::Move;
use crate::resource::group_name;
use std::collections::BTreeSet;

#[derive(Debug, PartialEq)]
pub(crate) enum Decision {
    Run(Step),
    Wait(String),
    /// Probably needs the user. Has a reason and a message.
    Stalled(&'static str, String),
    Paused,
    Ready,
}

/// Each step is one request, or safe to repeat. None deletes a volume or forces a recovery.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    CreateSecret {
        name: String,
        key: &'static str,
    },
    Apply(Manifest),
    Delete(ObjectId),
    /// Also creates the StatefulSet.
    Resize {
        group: usize,
        replicas: usize,
    },
    /// An eviction, which shares the disruption budget with node drains.
    Restart {
        pod: String,
        uid: String,
    },
    /// Deletes a pod that has failed or lost its volume.
    Replace {
        pod: String,
        resource_version: String,
    },
    TransferLeader {
        group: usize,
        to: String,
    },
    /// Points the leader's Service at a pod.
    SelectLeader {
        pod: String,
        record: Move,
    },
    /// Closes the connections that the leader's Service routed to these pods.
    DisconnectClients(BTreeSet<String>),
    Retire {
        claim: String,
    },
    Expand {
        claim: String,
    },
    RemoveMember {
        group: usize,
        id: String,
    },
    RemoveGroup(usize),
    Drain(usize),
    Rebalance,
    FinalizeUpgrade,
}

impl Step {
    /// The reason and message of its event.
    pub(crate) fn describe(&self) -> (&'static str, String) {
        match self {
            Step::CreateSecret { name, .. } => ("CreateSecret", format!("generated Secret {name}")),
            Step::Apply(manifest) => ("Apply", format!("applied {}", manifest.id)),
            Step::Delete(id) => ("Delete", format!("deleted {id}")),
            Step::Resize { group, replicas } => (
                "Resize",
                format!("scaled group {} to {replicas}", group_name(*group)),
            ),
            Step::Restart { pod, .. } => ("Restart", format!("restarting {pod}")),
            Step::Replace { pod, .. } => ("Replace", format!("replacing {pod}")),
            Step::TransferLeader { to, .. } => {
                ("TransferLeader", format!("moved leadership to {to}"))
            }
            Step::DisconnectClients(_) => (
                "Apply",
                "disconnected the clients of the former leader".to_owned(),
            ),
            Step::SelectLeader { pod, .. } => {
                ("Apply", format!("routed the leader's Service to {pod}"))
            }
            Step::Retire { claim } => ("Retire", format!("retired claim {claim}")),
            Step::Expand { claim } => ("Expand", format!("expanding claim {claim}")),
            Step::RemoveMember { group, id } => (
                "RemoveMember",
                format!("removed member {id} from group {}", group_name(*group)),
            ),
            Step::RemoveGroup(group) => (
                "RemoveGroup",
                format!("stopping group {}", group_name(*group)),
            ),
            Step::Drain(group) => ("Drain", format!("draining group {}", group_name(*group))),
            Step::Rebalance => ("Rebalance", "rebalancing the partitions".to_owned()),
            Step::FinalizeUpgrade => ("FinalizeUpgrade", "raised the feature level".to_owned()),
        }
    }
}
