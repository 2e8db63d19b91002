//! Finds groups whose addresses in the directory are outdated.
//!
//! Only a group's leader can update the map, so nodes that have all moved must find each other
//! first. They meet at the nodes in `--join`. What they learn there is only a hint: every handshake
//! and call checks which node it has reached.

use crate::encoding::Encoding;
use crate::node::Node;
use crate::{Admission, CallError, MEMBERS_MAX, Registration, check_address};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

/// The latest addresses at which members of one group were reported.
#[derive(Default)]
pub(super) struct Hints(RefCell<VecDeque<String>>);

impl Hints {
    pub(super) fn add(&self, address: &str) {
        let mut addresses = self.0.borrow_mut();
        if check_address(address).is_ok() && !addresses.iter().any(|known| known == address) {
            addresses.truncate(2 * MEMBERS_MAX - 1);
            addresses.push_front(address.to_owned());
        }
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.0.borrow().iter().cloned().collect()
    }

    pub(super) fn clear(&self) {
        self.0.take();
    }
}

impl Node {
    /// While some group does not answer, asks the nodes in `--join` for their directory.
    pub(crate) async fn locate_groups(self: Rc<Self>, own_group: String) {
        let is_needed = || {
            !self.awaits_directory()
                && self
                    .groups
                    .remotes
                    .borrow()
                    .values()
                    .any(|remote| remote.is_silent(&self))
        };
        loop {
            self.ticked.wait_until(is_needed).await;
            let (seeds, _) = self.read_sources().await;
            for (address, name) in seeds {
                // A member's registration changes nothing.
                match self.register(&own_group, &address, &name).await {
                    Ok((admission, seed_address)) => self.add_hints(&admission, &seed_address),
                    Err(error) => {
                        tracing::debug!("cannot ask {address} for the other groups: {error}")
                    }
                }
            }
            self.pause(self.config.timeouts.suspect / 4).await;
        }
    }

    fn add_hints(&self, admission: &Admission, seed_address: &str) {
        if self
            .groups
            .directory
            .borrow()
            .as_ref()
            .is_none_or(|own| own.cluster != admission.directory.cluster)
        {
            return;
        }
        for entry in &admission.directory.groups {
            let Some(remote) = self
                .groups
                .remote(entry.id)
                .ok()
                .filter(|remote| remote.is_silent(self))
            else {
                continue;
            };
            entry
                .peers
                .iter()
                .for_each(|address| remote.hints.add(address));
            // The seed's own group is unknown, and its entry may be outdated too.
            remote.hints.add(seed_address);
        }
    }

    /// Adds to a member's encoded admission the addresses from which the others in its group have
    /// called.
    pub(super) fn introduce(
        &self,
        registration: &Registration,
        encoded: Vec<u8>,
    ) -> Result<Vec<u8>, CallError> {
        let mut admission = Admission::decode(&encoded)
            .ok_or_else(|| CallError::Refused("malformed admission".into()))?;
        let own = admission.directory.own;
        // A new node has no cluster ID yet, so it could join whichever replica set now has a hinted
        // address.
        let Some(remote) = self
            .groups
            .remote(own)
            .ok()
            .filter(|_| !registration.can_found)
        else {
            return Ok(encoded);
        };
        remote.hints.add(&registration.address);
        if let Some(entry) = admission
            .directory
            .groups
            .iter_mut()
            .find(|entry| entry.id == own)
        {
            entry.peers.extend(remote.hints.addresses());
        }
        Ok(admission.encode(Vec::new()))
    }
}
