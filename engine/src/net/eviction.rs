//! Client eviction: closes the largest clients while their total memory exceeds `maxmemory-clients`.
//!
//! If a limit is set, a client is measured when output is sent or input accumulates. Each core closes its own clients, and
//! publishes its total and its largest client, so that the cores agree on the victim.

/// Memory used by one core's clients.
#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    /// The last measurement, by connection index.
    pub(super) weights: Vec<usize>,
    pub(super) sum: usize,
}

impl ClientMemory {
    pub(super) fn set(&mut self, place: usize, bytes: usize) {
        if place >= self.weights.len() {
            self.weights.resize(place + 1, 0);
        }
        self.sum -= std::mem::replace(&mut self.weights[place], bytes);
        self.sum += bytes;
    }
}
