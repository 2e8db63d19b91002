//! A group's claim to a partition in a sharded cluster.

/// This group's claim to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ownership {
    /// The epoch of the last move that changed or confirmed it.
    pub epoch: u64,
    /// Who may serve the partition.
    pub state: State,
}

/// Who may serve a partition. The numbers are group IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// This group.
    Owned,
    /// That group may have adopted it. This one still has the data.
    Frozen(u16),
    /// That group has adopted it.
    Moved(u16),
}

impl Ownership {
    pub fn to_bytes(self) -> Vec<u8> {
        let (state, group) = match self.state {
            State::Owned => (0, 0),
            State::Frozen(group) => (1, group),
            State::Moved(group) => (2, group),
        };
        [
            &[state][..],
            &group.to_le_bytes(),
            &self.epoch.to_le_bytes(),
        ]
        .concat()
    }

    pub fn from_bytes([state, low, high, epoch @ ..]: [u8; 11]) -> Option<Ownership> {
        let group = u16::from_le_bytes([low, high]);
        let state =
            *[State::Owned, State::Frozen(group), State::Moved(group)].get(usize::from(state))?;
        Some(Ownership {
            epoch: u64::from_le_bytes(epoch),
            state,
        })
    }
}
