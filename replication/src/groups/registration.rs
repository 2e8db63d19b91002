//! Placing a node in a named group. The first group logs which node founds it, so nodes that start
//! together form one group.

use super::Network;
use super::message::{Answer, Envelope};
use crate::encoding::Encoding;
use crate::node::Node;
use crate::peer::handshake::dial;
use crate::peer::message::{FoundingPriority, Purpose};
use crate::peer::{PeerError, within};
use crate::{Admission, CallError, Directory, GroupId, REGISTRATION_SERVICE, Registration};
use std::rc::Rc;

impl Node {
    /// Asks the node at `address`, whose certificate must match `name`, for a place in `group`.
    /// Also returns its advertised address.
    pub(crate) async fn register(
        self: &Rc<Self>,
        group: &str,
        address: &str,
        name: &str,
    ) -> Result<(Admission, String), PeerError> {
        let own = &self.config.node;
        let registration = Registration {
            group: group.to_owned(),
            member: self.id,
            address: own.peer_address.clone(),
            can_found: self.cluster().is_none() && !own.permanent_learner && !own.is_witness(),
            has_data: self.founding_priority() == FoundingPriority::HasData,
        };
        let (mut connection, welcome) = dial(self, address, name, None, Purpose::Groups).await?;
        own.check_mode(&welcome.info).map_err(PeerError::Refused)?;
        let answer: Answer = within(
            self.bulk_timeout(),
            connection.call(&Envelope::Register(registration)),
        )
        .await?;
        self.groups
            .seed
            .replace(Some((address.to_owned(), name.to_owned())));
        let body = answer.map_err(|error| PeerError::Refused(error.to_string()))?;
        let admission = Admission::decode(&body.0).ok_or(PeerError::Unexpected)?;
        if admission.is_founder && self.awaits_directory() {
            self.set_directory(admission.directory.clone(), Vec::new());
        }
        Ok((admission, welcome.info.peer_address))
    }

    /// Passes a registration to the first group. While that is down, a node can still be directed
    /// to an existing group.
    pub(super) async fn admit(
        self: &Rc<Self>,
        registration: Registration,
    ) -> Result<Vec<u8>, CallError> {
        let network = Network(self.clone());
        let ask = |group| {
            network.call(
                group,
                0,
                REGISTRATION_SERVICE,
                registration.encode(Vec::new()),
            )
        };
        let answer = ask(GroupId::FIRST).await;
        // This group knows if the node was chosen to replace the first one.
        let names_first = |directory: &Directory| {
            directory
                .groups
                .iter()
                .any(|entry| entry.id == GroupId::FIRST && entry.name == registration.group)
        };
        if answer.is_err()
            && self
                .groups
                .directory
                .borrow()
                .as_ref()
                .is_some_and(|directory| directory.own != GroupId::FIRST && names_first(directory))
            && let Ok(admission) = ask(self.groups.own()).await
        {
            return Ok(admission);
        }
        if matches!(answer, Err(CallError::Unavailable(_)))
            && !registration.has_data
            && let Some(directory) = &*self.groups.directory.borrow()
            && let Some(entry) = directory
                .groups
                .iter()
                .find(|entry| entry.name == registration.group)
        {
            let admission = Admission {
                directory: Directory {
                    own: entry.id,
                    ..directory.clone()
                },
                is_founder: false,
            };
            return self.introduce(&registration, admission.encode(Vec::new()));
        }
        answer
    }
}

impl Network {
    /// Like [`Network::call`] to core 0 of the first group, from a node that waits for a place in
    /// the cluster.
    pub async fn call_before_joining(
        &self,
        service: u8,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, CallError> {
        self.call_unchecked(
            None,
            &Envelope::BeforeJoining {
                service,
                is_for_first_group: true,
                body,
            },
        )
        .await
    }

    /// Calls core 0 of the leader of the node at `address`, by default the one in `--join`. That
    /// node may be in any cluster or group.
    pub async fn call_group_at(
        &self,
        address: Option<&str>,
        service: u8,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, CallError> {
        self.call_unchecked(
            address,
            &Envelope::BeforeJoining {
                service,
                is_for_first_group: false,
                body,
            },
        )
        .await
    }

    async fn call_unchecked(
        &self,
        address: Option<&str>,
        envelope: &Envelope,
    ) -> Result<Vec<u8>, CallError> {
        let node = &self.0;
        let target = address
            .map(|address| (address.to_owned(), address.to_owned()))
            .or_else(|| node.groups.seed.borrow().clone());
        let (address, name) = target.ok_or_else(|| {
            CallError::Unavailable("no node in --join has answered yet".to_owned())
        })?;
        let dialed = dial(node, &address, &name, None, Purpose::Groups).await;
        let (mut connection, _) = dialed
            .map_err(|error| CallError::Unavailable(format!("cannot reach {address}: {error}")))?;
        let answer = within(node.bulk_timeout(), connection.call::<Answer>(envelope)).await;
        Ok(answer
            .map_err(|error| CallError::Unknown(format!("{address}: {error}")))??
            .0)
    }

    /// The groups that this node knows of.
    pub fn directory(&self) -> Option<Directory> {
        self.0.groups.directory.borrow().clone()
    }

    /// Replaces the directory that a founder got at its registration, until the engine has stored
    /// one.
    pub fn extend_directory(&self, directory: Directory) {
        if self.0.awaits_directory() {
            self.0.set_directory(directory, Vec::new());
        }
    }

    /// The peer address that this node advertises.
    pub fn peer_address(&self) -> String {
        self.0.config.node.peer_address.clone()
    }

    /// Whether this node waits to found a replica set on standalone data.
    pub fn has_standalone_data(&self) -> bool {
        self.0.founding_priority() == FoundingPriority::HasData
    }
}
