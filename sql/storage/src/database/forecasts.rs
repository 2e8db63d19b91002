//! Guesses the next values of sequences, so that an insert need not ask for them first.
//!
//! If only this process uses a sequence, its values are a linear function of how many the process
//! has asked for. A guess is only a hint: the store confirms each value before it counts.

use super::Database;
use crate::link::{Reservation, SendOrder};
use crate::lock;
use std::collections::HashMap;

/// A full table is emptied.
const SEQUENCES_MAX: usize = 4096;
/// Guesses are trusted while the credit is positive. Each right one adds 1.
const CREDIT: std::ops::RangeInclusive<i32> = -256..=64;
/// A wrong guess that was trusted makes a statement run twice.
const PENALTY: i32 = 16;

#[derive(Default)]
pub(super) struct Forecasts {
    by_sequence: HashMap<Vec<u8>, Forecast>,
    order: SendOrder,
}

#[derive(Default)]
struct Forecast {
    /// The sum of the increments of all values that the process has asked for.
    distance: i128,
    /// The value at distance zero, according to the last reply.
    origin: Option<i128>,
    credit: i32,
}

/// What is expected of one request for values.
pub(crate) struct Guess {
    pub(crate) id: Vec<u8>,
    pub(crate) count: u64,
    distance: i128,
    first: Option<i64>,
    is_trusted: bool,
}

impl Guess {
    pub(crate) fn trusted_value(&self) -> Option<i64> {
        self.first.filter(|_| self.is_trusted)
    }
}

impl Forecast {
    fn add_credit(&mut self, amount: i32) {
        self.credit = (self.credit + amount).clamp(*CREDIT.start(), *CREDIT.end());
    }
}

impl Database {
    /// The caller must then ask for these values. If it passes an empty `reservation`, that gets
    /// the position of its request among those with guesses.
    pub(crate) fn guess_values(
        &self,
        id: &[u8],
        increment: i64,
        count: u64,
        reservation: Option<&mut Option<Reservation>>,
    ) -> Guess {
        let Forecasts {
            by_sequence: forecasts,
            order,
        } = &mut *lock(&self.0.forecasts);
        if let Some(reservation) = reservation {
            reservation.get_or_insert_with(|| order.reserve());
        }
        if !forecasts.contains_key(id) {
            if forecasts.len() == SEQUENCES_MAX {
                forecasts.clear();
            }
            forecasts.insert(id.to_vec(), Forecast::default());
        }
        let forecast = forecasts.get_mut(id).expect("it was just added");
        let distance = forecast.distance;
        forecast.distance += i128::from(increment) * i128::from(count);
        let first = forecast.origin.map(|origin| origin + distance);
        Guess {
            id: id.to_vec(),
            count,
            distance,
            first: first.and_then(|first| first.try_into().ok()),
            is_trusted: forecast.credit > 0,
        }
    }

    /// The store has answered with `first`.
    pub(crate) fn learn_value(&self, guess: &Guess, first: i64) {
        if let Some(forecast) = lock(&self.0.forecasts).by_sequence.get_mut(&guess.id) {
            match guess.first {
                Some(guessed) if guessed == first => forecast.add_credit(1),
                Some(_) => forecast.add_credit(-2),
                None => {}
            }
            forecast.origin = Some(i128::from(first) - guess.distance);
        }
    }

    /// The store has not handed out the values.
    pub(crate) fn distrust(&self, guess: &Guess) {
        if let Some(forecast) = lock(&self.0.forecasts).by_sequence.get_mut(&guess.id) {
            forecast.add_credit(-PENALTY);
        }
    }
}
