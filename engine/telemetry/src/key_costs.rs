//! One core's part of a `HOTKEYS START` session: the CPU time and the traffic of each key.

use shards::Slot;
use std::collections::HashMap;
use std::ops::AddAssign;

/// When this many keys have been seen, only the costliest quarter by each measure is kept.
const KEYS_MAX: usize = 4096;
/// Longer key names count only for the totals.
const NAME_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    pub ns: u64,
    /// Of requests and replies.
    pub bytes: u64,
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Cost) {
        self.ns += other.ns;
        self.bytes += other.bytes;
    }
}

/// The arguments of `HOTKEYS START`.
#[derive(Clone, Debug)]
pub struct Options {
    pub tracks_cpu: bool,
    pub tracks_net: bool,
    /// The length of each ranking.
    pub count: usize,
    pub duration_ms: Option<u64>,
    /// One request in this many is attributed to its keys.
    pub sample_ratio: u64,
    /// Sorted; empty for all.
    pub slots: Vec<u16>,
    /// Reads the user and system time of the process, in milliseconds.
    pub process_times: fn() -> [u64; 2],
}

#[derive(Clone, Debug)]
pub enum Control {
    Start(Options),
    Stop,
    Get,
    Reset,
}

/// A session and its results.
#[derive(Clone, Debug)]
pub struct Session {
    pub options: Options,
    pub started_ms: u64,
    pub is_active: bool,
    /// Up to the end, or to the last [`Control`].
    pub duration_ms: u64,
    /// The user and system time of the process during that time.
    pub process_ms: [u64; 2],
    process_ms_before: [u64; 2],
    pub all: Cost,
    pub in_slots: Cost,
    pub sampled: Cost,
    pub by_key: HashMap<Box<[u8]>, Cost>,
    random: u64,
}

impl Session {
    fn ends_ms(&self) -> u64 {
        let duration_ms = self.options.duration_ms.unwrap_or(u64::MAX);
        self.started_ms.saturating_add(duration_ms)
    }

    fn measure_until(&mut self, now: u64) {
        if !self.is_active {
            return;
        }
        self.is_active = now < self.ends_ms();
        self.duration_ms = now.min(self.ends_ms()).saturating_sub(self.started_ms);
        let times = (self.options.process_times)();
        self.process_ms = [0, 1].map(|at| times[at].saturating_sub(self.process_ms_before[at]));
    }

    /// A fixed interval could keep missing a key of a periodic workload.
    fn draws_sample(&mut self) -> bool {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random.is_multiple_of(self.options.sample_ratio)
    }

    fn forget_cheap_keys(&mut self) {
        let mut costs: Vec<Cost> = self.by_key.values().copied().collect();
        let mut threshold = |measure: fn(&Cost) -> u64| {
            let (_, cost, _) = costs.select_nth_unstable_by_key(KEYS_MAX * 3 / 4, measure);
            measure(cost)
        };
        let ns = threshold(|cost| cost.ns);
        let bytes = threshold(|cost| cost.bytes);
        self.by_key
            .retain(|_, cost| cost.ns > ns || cost.bytes > bytes);
    }
}

#[derive(Debug, Default)]
pub struct KeyCosts(Option<Box<Session>>);

impl KeyCosts {
    #[inline]
    pub fn is_tracking(&self) -> bool {
        self.0.as_ref().is_some_and(|session| session.is_active)
    }

    /// Returns the session as it was before. An active one is neither replaced nor reset.
    pub fn control(&mut self, control: &Control, now: u64) -> Option<Box<Session>> {
        if let Some(session) = &mut self.0 {
            session.measure_until(now);
        }
        let before = self.0.clone();
        match (control, &mut self.0) {
            (Control::Stop, Some(session)) => session.is_active = false,
            (_, Some(session)) if session.is_active => {}
            (Control::Stop | Control::Get, _) => {}
            (Control::Reset, session) => *session = None,
            (Control::Start(options), session) => {
                *session = Some(Box::new(Session {
                    options: options.clone(),
                    started_ms: now,
                    is_active: true,
                    duration_ms: 0,
                    process_ms: [0; 2],
                    process_ms_before: (options.process_times)(),
                    all: Cost::default(),
                    in_slots: Cost::default(),
                    sampled: Cost::default(),
                    by_key: HashMap::new(),
                    random: now | 1,
                }));
            }
        }
        before
    }

    /// Divides a request's cost among its keys, or ends a session whose time is up.
    pub fn record(&mut self, keys: &[&[u8]], cost: Cost, now: u64) {
        let Some(session) = &mut self.0 else { return };
        if now >= session.ends_ms() {
            return session.measure_until(now);
        }
        session.all += cost;
        let slots = &session.options.slots;
        let is_selected =
            |key: &&[u8]| slots.is_empty() || slots.binary_search(&Slot::of(key).0).is_ok();
        if !keys.first().is_some_and(is_selected) {
            return;
        }
        session.in_slots += cost;
        if !session.draws_sample() {
            return;
        }
        session.sampled += cost;
        let share = Cost {
            ns: cost.ns / keys.len() as u64,
            bytes: cost.bytes / keys.len() as u64,
        };
        for key in keys.iter().filter(|key| key.len() <= NAME_BYTES_MAX) {
            if session.by_key.len() == KEYS_MAX {
                session.forget_cheap_keys();
            }
            *session.by_key.entry((*key).into()).or_default() += share;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_costly_key_outlasts_many_cheap_ones_until_the_session_ends() {
        let options = Options {
            tracks_cpu: true,
            tracks_net: true,
            count: 1,
            duration_ms: Some(10),
            sample_ratio: 1,
            slots: Vec::new(),
            process_times: || [0; 2],
        };
        let mut costs = KeyCosts::default();
        assert!(costs.control(&Control::Start(options), 100).is_none());
        let cost = Cost { ns: 2, bytes: 3 };
        for number in 0..3 * KEYS_MAX {
            costs.record(&[b"hot"], cost, 101);
            costs.record(&[number.to_string().as_bytes()], cost, 101);
        }
        costs.record(&[b"hot"], cost, 115);
        let session = costs.control(&Control::Get, 200).unwrap();
        assert_eq!((session.is_active, session.duration_ms), (false, 10));
        assert!(session.by_key.len() <= KEYS_MAX);
        assert_eq!(session.by_key[&b"hot"[..]].bytes, 9 * KEYS_MAX as u64);
    }
}
