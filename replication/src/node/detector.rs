//! The failure detectors behind the health in a node's status. Elections and the lease use fixed
//! timeouts instead.

use crate::{Health, Timeouts};
use std::collections::VecDeque;
use std::time::Duration;

/// The pings from which the phi-accrual detector learns.
const WINDOW: usize = 100;

/// How a node judges whether another is alive.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Detector {
    /// By how long it has been silent.
    Timeout,
    /// By how unusual the delay of its answer is. With this threshold, it is suspect once the odds
    /// of such a delay are 1 in 10^threshold.
    PhiAccrual(f64),
    /// By how long it has been silent towards most of the other voters.
    Quorum,
}

/// What a node knows about one member.
pub(super) struct Evidence {
    /// The time since its last answer.
    pub(super) silence: Duration,
    /// See [`Delays::phi`].
    pub(super) phi: f64,
    /// Its silence towards each other voter, including this node. `None` where that is unknown.
    pub(super) witnesses: Vec<Option<Duration>>,
}

impl Detector {
    pub(super) fn judge(
        self,
        timeouts: &Timeouts,
        Evidence {
            silence,
            phi,
            witnesses,
        }: Evidence,
    ) -> Health {
        match self {
            Detector::Timeout => by_silence(timeouts, silence),
            Detector::PhiAccrual(threshold) if phi < threshold => Health::Alive,
            Detector::PhiAccrual(_) => by_silence(timeouts, silence.max(timeouts.suspect)),
            Detector::Quorum => {
                let majority = witnesses.len() / 2 + 1;
                let mut known: Vec<Duration> = witnesses.into_iter().flatten().collect();
                known.sort_unstable();
                match known.len().checked_sub(majority) {
                    Some(shortest_of_majority) => {
                        by_silence(timeouts, known[shortest_of_majority].min(silence))
                    }
                    // This node may be the one that is cut off.
                    None if silence >= timeouts.suspect => Health::Suspect,
                    None => Health::Alive,
                }
            }
        }
    }
}

pub(super) fn by_silence(timeouts: &Timeouts, silence: Duration) -> Health {
    match silence {
        _ if silence >= timeouts.dead => Health::Dead,
        _ if silence >= timeouts.suspect => Health::Suspect,
        _ => Health::Alive,
    }
}

/// How long recent pings took, in seconds. The intervals between answers would not do, because a
/// healthy member is pinged less often.
#[derive(Default)]
pub(super) struct Delays(VecDeque<f64>);

impl Delays {
    pub(super) fn record(&mut self, delay: Duration) {
        self.0.truncate(WINDOW - 1);
        self.0.push_front(delay.as_secs_f64());
    }

    /// -log10 of the probability that an answer takes longer than `waited`, for normally
    /// distributed delays. The deviation is at least `deviation_min`, so that a quiet network does
    /// not make the first hiccup fatal.
    pub(super) fn phi(&self, waited: Duration, deviation_min: Duration) -> f64 {
        let count = self.0.len().max(1) as f64;
        let mean = self.0.iter().sum::<f64>() / count;
        let deviation = (self
            .0
            .iter()
            .map(|delay| (delay - mean).powi(2))
            .sum::<f64>()
            / count)
            .sqrt();
        let score = (waited.as_secs_f64() - mean) / deviation.max(deviation_min.as_secs_f64());
        // A logistic approximation of the normal distribution.
        (score * (1.5976 + 0.070_566 * score * score)).exp().ln_1p() / std::f64::consts::LN_10
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Health::{Alive, Dead, Suspect};

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn phi_accrual_adapts_to_the_usual_delay() {
        let health = |usual: &[u64], waited| {
            let mut delays = Delays::default();
            usual
                .iter()
                .cycle()
                .take(300)
                .for_each(|delay| delays.record(MS(*delay)));
            let evidence = Evidence {
                silence: MS(waited),
                phi: delays.phi(MS(waited), MS(100)),
                witnesses: Vec::new(),
            };
            Detector::PhiAccrual(8.0).judge(&Timeouts::default(), evidence)
        };
        assert_eq!(
            [0, 400, 700, 10_000].map(|waited| health(&[1], waited)),
            [Alive, Alive, Suspect, Dead]
        );
        assert_eq!(
            [700, 3000, 6000, 10_000].map(|waited| health(&[100, 1400], waited)),
            [Alive, Alive, Suspect, Dead]
        );
    }

    #[test]
    fn a_quorum_must_agree() {
        let health = |own, others: &[Option<u64>]| {
            let witnesses = others
                .iter()
                .chain([&Some(own)])
                .map(|silence| silence.map(MS))
                .collect();
            Detector::Quorum.judge(
                &Timeouts::default(),
                Evidence {
                    silence: MS(own),
                    phi: 0.0,
                    witnesses,
                },
            )
        };
        assert_eq!(
            [Some(100), Some(3000), Some(20_000), None].map(|other| health(20_000, &[other])),
            [Alive, Suspect, Dead, Suspect]
        );
        assert_eq!(health(20_000, &[Some(20_000), Some(20_000), None]), Dead);
        assert_eq!(health(20_000, &[Some(20_000), Some(0), None]), Alive);
        assert_eq!(
            (
                health(20_000, &[]),
                health(0, &[None]),
                health(0, &[Some(20_000)])
            ),
            (Dead, Alive, Alive)
        );
    }
}
