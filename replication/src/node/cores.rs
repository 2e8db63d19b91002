//! Sends events to the cores and tracks their answers.

use crate::lanes::Lane;
use crate::{CoreInput, Digest, Event};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// Events that need no action wake a core once this many are waiting.
const QUIET_EVENTS_MAX: usize = 256;
const DIGESTS_MAX: usize = 4;

#[derive(Clone, Copy, Default)]
pub(super) struct CoreState {
    pub(super) loading: bool,
    /// Unanswered drains. The late answer to one that timed out must not count for the next.
    pub(super) drains: u32,
    pub(super) leading: bool,
    pub(super) dirty: bool,
    pub(super) applied: u64,
}

pub(crate) struct Cores {
    events: Arc<[flume::Sender<CoreInput>]>,
    wake: Rc<dyn Fn(u16)>,
    states: RefCell<Vec<CoreState>>,
    /// The index at which the data is consistent, and as new as before the last load.
    pub(super) ready_index: Cell<u64>,
    /// By log index: the number of cores that have answered, and their sum.
    digests: RefCell<BTreeMap<u64, (u16, Digest)>>,
}

impl Cores {
    pub(super) fn new(events: Vec<flume::Sender<CoreInput>>, wake: Rc<dyn Fn(u16)>) -> Cores {
        let states = RefCell::new(vec![
            CoreState {
                loading: true,
                ..CoreState::default()
            };
            events.len()
        ]);
        Cores {
            events: events.into(),
            wake,
            states,
            ready_index: Cell::new(0),
            digests: RefCell::default(),
        }
    }

    fn count(&self) -> u16 {
        self.events.len() as u16
    }

    pub(crate) fn send(&self, core: u16, event: Event) {
        self.send_input(core, CoreInput::Event(event));
    }

    pub(super) fn send_input(&self, core: u16, input: CoreInput) {
        let _ = self.events[usize::from(core)].send(input);
        self.wake(core);
    }

    pub(super) fn wake(&self, core: u16) {
        (self.wake)(core);
    }

    pub(super) fn send_quietly(&self, core: u16, event: Event) {
        match &self.events[usize::from(core)] {
            queue if queue.len() < QUIET_EVENTS_MAX => drop(queue.send(CoreInput::Event(event))),
            _ => self.send(core, event),
        }
    }

    pub(super) fn send_all(&self, event: &Event) {
        (0..self.count()).for_each(|core| self.send(core, event.clone()));
    }

    /// [`Cores::send_all`] for a lane to call. The caller must wait for it before its next event.
    pub(super) fn sender_to_all(&self) -> impl FnOnce(&Lane, &Event) + Send + use<> {
        let queues = self.events.clone();
        move |lane, event| {
            for (core, queue) in (0..).zip(queues.iter()) {
                let _ = queue.send(CoreInput::Event(event.clone()));
                (lane.wake)(core);
            }
        }
    }

    pub(super) fn update(&self, core: u16, change: impl FnOnce(&mut CoreState)) {
        change(&mut self.states.borrow_mut()[usize::from(core)]);
    }

    pub(super) fn update_all(&self, change: impl FnMut(&mut CoreState)) {
        self.states.borrow_mut().iter_mut().for_each(change);
    }

    pub(super) fn any(&self, test: impl FnMut(&CoreState) -> bool) -> bool {
        self.states.borrow().iter().any(test)
    }

    pub(super) fn applied(&self) -> u64 {
        self.states
            .borrow()
            .iter()
            .map(|state| if state.loading { 0 } else { state.applied })
            .min()
            .unwrap_or(0)
    }

    pub(super) fn are_ready(&self) -> bool {
        !self.any(|state| state.loading || state.applied < self.ready_index.get())
    }

    /// Does nothing when a reload replays an earlier request.
    pub(super) fn request_digest(&self, index: u64, time_ms: u64) {
        let mut digests = self.digests.borrow_mut();
        if index > self.ready_index.get() && !digests.contains_key(&index) {
            digests.insert(index, Default::default());
            if digests.len() > DIGESTS_MAX {
                digests.pop_first();
            }
            self.send_all(&Event::Digest { index, time_ms });
        }
    }

    pub(super) fn add_digest(&self, index: u64, digest: u64, keys: u64) {
        if let Some((answers, sum)) = self.digests.borrow_mut().get_mut(&index) {
            *answers += 1;
            *sum = Digest {
                digest: sum.digest.wrapping_add(digest),
                keys: sum.keys + keys,
            };
        }
    }

    pub(crate) fn digest(&self, index: u64) -> Option<Digest> {
        self.digests
            .borrow()
            .get(&index)
            .filter(|(answers, _)| *answers == self.count())
            .map(|(_, sum)| *sum)
    }

    /// Whether the digest at `index` can still be computed.
    pub(crate) fn expects_digest(&self, index: u64) -> bool {
        index > self.ready_index.get() || self.digests.borrow().contains_key(&index)
    }
}
