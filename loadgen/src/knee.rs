//! Searches for the knee: the highest rate that still meets the SLO.
//!
//! The rate grows by a constant factor until a step fails, then the interval is bisected
//! geometrically until it is narrow. A failed rate is retried once, so that a transient stall does
//! not decide the result.

use crate::report::Step;

/// The search stops when the lowest failing rate is within this factor of the highest passing one.
const GAP: f64 = 1.05;
/// Limit on the number of steps.
const STEPS_MAX: usize = 40;
/// Approximate number of steps in the growth phase.
const GROWTH_STEPS: f64 = 6.0;

/// The result of the search.
pub(crate) struct SearchResult<T> {
    /// The highest passing rate and the result of its pass.
    pub(crate) best: Option<(f64, T)>,
    /// The result at the lowest rate, reported if no rate passed.
    pub(crate) lowest: Option<T>,
    /// No rate of the ramp failed.
    pub(crate) beyond: bool,
    pub(crate) steps: Vec<Step>,
}

/// Searches `from..=to` with `try_rate`, which runs and evaluates one pass.
pub(crate) fn find<T>(
    from: f64,
    to: f64,
    mut try_rate: impl FnMut(f64) -> Result<(Step, T), String>,
) -> Result<SearchResult<T>, String> {
    let rate_min = from.min(to);
    let rate_max = from.max(to);
    let factor = (rate_max / rate_min)
        .powf(1.0 / GROWTH_STEPS)
        .clamp(1.1, 2.0);
    let mut found = SearchResult {
        best: None,
        lowest: None,
        beyond: false,
        steps: Vec::new(),
    };
    let mut failed: Option<f64> = None;
    let mut rate = rate_min;
    while found.steps.len() < STEPS_MAX {
        let mut outcome = try_rate(rate)?;
        if !outcome.0.met {
            found.steps.push(outcome.0);
            outcome = try_rate(rate)?;
        }
        let (step, result) = outcome;
        let met = step.met;
        found.steps.push(step);
        if met {
            found.best = Some((rate, result));
        } else {
            failed = Some(rate);
            if found.best.is_none() {
                found.lowest = Some(result);
            }
        }
        rate = match (&found.best, failed) {
            (None, _) => break,
            (Some((best, _)), None) if *best >= rate_max => {
                found.beyond = true;
                break;
            }
            (Some((best, _)), None) => (best * factor).min(rate_max),
            (Some((best, _)), Some(failed)) if failed / best <= GAP => break,
            (Some((best, _)), Some(failed)) => (best * failed).sqrt(),
        };
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(rate: f64, met: bool) -> Step {
        Step {
            rate_ops_s: rate,
            throughput_ops_s: rate,
            response_p50_us: 1.0,
            response_p99_us: 1.0,
            met,
            breaches: vec![],
        }
    }

    fn search(from: f64, to: f64, capacity: f64) -> SearchResult<f64> {
        find(from, to, |rate| Ok((step(rate, rate <= capacity), rate))).unwrap()
    }

    #[test]
    fn the_knee_is_found_within_the_gap() {
        for capacity in [1_500.0, 12_345.0, 77_777.0, 999_000.0] {
            let found = search(1_000.0, 1_000_000.0, capacity);
            let (best, result) = found.best.unwrap();
            assert_eq!(best, result);
            assert!(
                best <= capacity && best * GAP >= capacity * 0.999,
                "{best} for {capacity}"
            );
            assert!(!found.beyond);
            assert!(found.steps.len() <= 25, "{}", found.steps.len());
        }
    }

    #[test]
    fn reports_knee_outside_range() {
        let found = search(1_000.0, 10_000.0, 1e9);
        assert!(found.beyond);
        assert_eq!(found.best.unwrap().0, 10_000.0);
        let found = search(1_000.0, 10_000.0, 10.0);
        assert!(found.best.is_none() && found.lowest.is_some());
        assert_eq!(found.steps.len(), 2, "the lowest rate, twice");
    }

    #[test]
    fn transient_failure_is_retried() {
        let mut tries = 0;
        let found = find(1_000.0, 10_000.0, |rate| {
            tries += 1;
            Ok((step(rate, tries != 3), ()))
        })
        .unwrap();
        assert!(found.beyond);
    }
}
