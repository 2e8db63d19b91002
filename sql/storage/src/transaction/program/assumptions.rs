//! Lets an insert run without I/O, and confirms what it has assumed in one request.
//!
//! Nearly every insert finds that its keys are free and that the rows that it references exist. It
//! can also predict the next values of its sequences, if no other process uses them. While a
//! statement is [`Assuming`], such requests get the usual answer at once and become steps of a
//! program.
//!
//! If a step does not hold, or the statement needs any other request, it fails as it does with a
//! [stale catalog](crate::is_stale_catalog). The caller runs it again without assumptions, so waits
//! and errors are always those of the ordinary path. That run gets the sequence values that the
//! first one has used up, and so leaves no gap.

use super::{Effect, Progress};
use crate::database::Guess;
use crate::link::Reservation;
use crate::resp::Args;
use crate::transaction::{SequenceOptions, State, stale_catalog};
use crate::{Isolation, Place, Transaction};
use bytes::Bytes;
use sql_types::{Result, sqlstate};
use std::mem::take;

/// Leaves room for the guards within the store's limit.
const STEPS_MAX: usize = 192;

/// A statement that makes assumptions. It must not report anything before it has confirmed them.
pub struct Assuming(Transaction);

#[derive(Default)]
pub(in crate::transaction) struct Assumptions {
    steps: Args,
    step_count: usize,
    locks_rows: bool,
    /// For each step that advances a sequence.
    guesses: Vec<Guess>,
    /// For the next request, which has those steps.
    pub(in crate::transaction) reservation: Option<Reservation>,
    /// The epoch in which the row numbers that the statement has used were reserved, or zero.
    epoch: u64,
    /// The sequence values that the store has confirmed.
    drawn: Vec<Drawn>,
    is_first_writer: bool,
}

/// Consecutive values of a sequence.
pub(in crate::transaction) struct Drawn {
    id: Vec<u8>,
    first: i64,
    count: u64,
}

impl Transaction {
    /// `None` if the statement must not make assumptions.
    pub fn start_assuming(&self) -> Option<Assuming> {
        let mut state = self.state();
        // The second run would take the transaction's snapshot before it waits for its tables.
        let would_fix_snapshot = state.isolation != Isolation::ReadCommitted && state.snapshot == 0;
        // Its commit must know whether a lock has found a version that is newer than the snapshot.
        let is_serializable = state.isolation == Isolation::Serializable;
        if would_fix_snapshot || is_serializable || !self.can_run_programs(&state) {
            return None;
        }
        state.unused_values.clear();
        state.assumptions = Some(Box::new(Assumptions {
            steps: Args::of(&[]),
            is_first_writer: state.writes.is_empty(),
            ..Assumptions::default()
        }));
        Some(Assuming(self.clone()))
    }

    /// Assumes that keys exist, and locks them as a foreign key does. A key that is an index entry
    /// comes with its table, whose row is locked too. Returns false unless the statement is
    /// [`Assuming`].
    pub fn assume_present<'a>(
        &self,
        keys: impl Iterator<Item = (&'a Bytes, Option<u32>)>,
    ) -> Result<bool> {
        if self.state().assumptions.is_none() {
            return Ok(false);
        }
        for (key, table) in keys {
            match self.own_write(key) {
                // Writing it has taken a stronger lock.
                Some(Some(_)) => continue,
                Some(None) => return Err(stale_catalog()),
                None => {}
            }
            let prefix = table.map(u32::to_be_bytes);
            let prefix = prefix.as_ref().map_or(&[][..], |prefix| prefix);
            self.assume_about(key, |steps| steps.arg("PRESENT").arg(key).arg(prefix))?;
        }
        Ok(true)
    }

    /// Whether an [`Assuming`] statement has committed the transaction.
    pub fn is_committed(&self) -> bool {
        self.state().is_committed
    }
}

impl Transaction {
    /// Assumes that keys are free, and locks them. Returns false unless the statement is
    /// [`Assuming`].
    pub(in crate::transaction) fn assume_absent(&self, keys: &[Bytes]) -> Result<bool> {
        if self.state().assumptions.is_none() {
            return Ok(false);
        }
        for key in keys {
            self.assume_about(key, |steps| steps.arg("ABSENT").arg(key))?;
        }
        Ok(true)
    }

    fn assume_about(&self, key: &[u8], add_step: impl FnOnce(Args) -> Args) -> Result<()> {
        let mut state = self.state();
        if self.0.database.place_of(key) != Place::HOME || state.is_known_empty(key) {
            return Err(stale_catalog());
        }
        let assumptions = state.assumptions.as_mut().expect("it is assuming");
        assumptions.locks_rows = true;
        assumptions.add(add_step)
    }

    /// Assumes that row numbers from a reservation in `epoch` are still valid. Returns false unless
    /// the statement is [`Assuming`].
    pub(in crate::transaction) fn assume_epoch(&self, epoch: u64) -> bool {
        let state = &mut *self.state();
        let known_epoch = match state.home.epoch {
            0 => self.0.database.epoch(),
            own => own,
        };
        let Some(assumptions) = state.assumptions.as_mut().filter(|_| epoch == known_epoch) else {
            return false;
        };
        assumptions.epoch = epoch;
        true
    }

    /// Takes `count` values of a sequence together with the guards, and returns the first. `None`
    /// if that needs ordinary requests.
    pub(in crate::transaction) async fn draw_values(
        &self,
        id: &[u8],
        options: &SequenceOptions,
        count: u64,
    ) -> Result<Option<i64>> {
        let mut program = {
            let mut state = self.state();
            if let Some(first) = state.take_unused_values(id, count) {
                return Ok(Some(first));
            }
            if !self.can_run_programs(&state) {
                return Ok(None);
            }
            // A routine has its own connection, and may queue many inserts before it sends one.
            let is_shared = !state.blocks_thread;
            let assumptions = state.assumptions.as_mut().filter(|_| is_shared);
            let reservation = assumptions.map(|assumptions| &mut assumptions.reservation);
            let database = &self.0.database;
            let guess = database.guess_values(id, options.increment, count, reservation);
            if let Some(assumptions) = &mut state.assumptions
                && let Some(first) = guess.trusted_value()
            {
                assumptions.add_draw(guess, Some(first), options)?;
                return Ok(Some(first));
            }
            let mut program = state.take_steps();
            program.add_draw(guess, None, options)?;
            program
        };
        if !self.confirm_steps(&mut program, None).await? {
            return Ok(None);
        }
        let first = program.drawn.last().map(|drawn| drawn.first);
        if let Some(assumptions) = &mut self.state().assumptions {
            assumptions.drawn.append(&mut program.drawn);
        }
        Ok(first)
    }

    /// Sends the steps, and the `commit` if there is one. Returns whether all have taken effect.
    async fn confirm_steps(
        &self,
        program: &mut Assumptions,
        commit: Option<&Args>,
    ) -> Result<bool> {
        let mut steps = take(&mut program.steps);
        let effect = match commit {
            Some(operations) => {
                steps = steps.arg("COMMIT").append(operations);
                Effect::Commit
            }
            None if program.locks_rows => Effect::RowLocks,
            None => Effect::Registration,
        };
        let own_epoch = {
            let home = &mut self.state().home;
            let own_epoch = home.epoch;
            if own_epoch == 0 {
                home.epoch = program.epoch;
            }
            own_epoch
        };
        let progress = self.run_program(Place::HOME, &steps, effect).await;
        if progress.is_err() && program.epoch != 0 {
            self.state().home.epoch = own_epoch;
        }

        let guesses = take(&mut program.guesses);
        let values: Vec<i64> = match progress? {
            Progress::Committed => guesses.iter().filter_map(Guess::trusted_value).collect(),
            Progress::Ran(results) if results.is_complete => {
                let values = results.first_values.into_iter();
                values.map(|value| value.integer()).collect::<Result<_>>()?
            }
            Progress::Ran(_) | Progress::Refused => {
                guesses
                    .iter()
                    .for_each(|guess| self.0.database.distrust(guess));
                return Ok(false);
            }
        };
        self.state().used_sequence |= !values.is_empty() || program.epoch != 0;
        for (guess, first) in guesses.into_iter().zip(values) {
            self.0.database.learn_value(&guess, first);
            program.drawn.push(Drawn {
                id: guess.id,
                first,
                count: guess.count,
            });
        }
        Ok(true)
    }
}

impl Assuming {
    /// Confirms the assumptions and checks the catalog, in place of
    /// [`Transaction::finish_statement`].
    pub async fn confirm(self) -> Result<()> {
        let transaction = &self.0;
        let mut program = transaction.state().take_steps();
        if program.step_count > 0 || program.epoch != transaction.state().home.epoch {
            let outcome = transaction.confirm_steps(&mut program, None).await;
            require_confirmed(outcome)?;
        } else {
            // The epoch is the transaction's own, to which this ties the row numbers.
            transaction.state().used_sequence |= program.epoch != 0;
        }
        transaction.state().assumptions = None;
        transaction.finish_statement().await
    }

    /// Whether the transaction consists of this statement's writes, and one request can commit it.
    pub fn can_commit(&self) -> bool {
        let state = self.0.state();
        let assumptions = state.assumptions.as_ref();
        assumptions.is_some_and(|assumptions| assumptions.is_first_writer)
            && state.isolation == Isolation::ReadCommitted
            && !state.writes.is_large()
            && !self.0.0.database.is_distributed()
    }

    /// Confirms the assumptions and commits, if [`Assuming::can_commit`]. If the statement has to
    /// run again, the transaction stays open without its writes. The future must not be dropped.
    pub async fn commit(self) -> Result<()> {
        debug_assert!(self.can_commit());
        let transaction = &self.0;
        let operations = transaction.take_small_writes().await?;
        let mut program = transaction.state().take_steps();
        let outcome = transaction
            .confirm_steps(&mut program, Some(&operations))
            .await;
        require_confirmed(outcome)?;
        {
            let mut state = transaction.state();
            state.assumptions = None;
            state.is_committed = true;
            state.home.needs_release = false;
        }
        transaction.rollback().await;
        Ok(())
    }
}

impl Drop for Assuming {
    fn drop(&mut self) {
        let mut state = self.0.state();
        if let Some(unconfirmed) = state.assumptions.take() {
            state.unused_values = unconfirmed.drawn;
        }
    }
}

/// Any error that the store has reported will recur on the ordinary path if it matters.
fn require_confirmed(outcome: Result<bool>) -> Result<()> {
    const FINAL_ERRORS: [&str; 2] = [
        sqlstate::TRANSACTION_RESOLUTION_UNKNOWN,
        sqlstate::CANNOT_CONNECT_NOW,
    ];
    match outcome {
        Ok(true) => Ok(()),
        Err(error) if FINAL_ERRORS.contains(&error.code) => Err(error),
        Ok(false) | Err(_) => Err(stale_catalog()),
    }
}

impl Assumptions {
    fn add(&mut self, add_step: impl FnOnce(Args) -> Args) -> Result<()> {
        if self.step_count == STEPS_MAX {
            return Err(stale_catalog());
        }
        self.step_count += 1;
        self.steps = add_step(take(&mut self.steps));
        Ok(())
    }

    fn add_draw(
        &mut self,
        guess: Guess,
        expected: Option<i64>,
        options: &SequenceOptions,
    ) -> Result<()> {
        self.add(|steps| {
            let steps = steps.arg("NEXT").arg(&guess.id);
            let steps = match expected {
                Some(first) => steps.number(first),
                None => steps.arg("ANY"),
            };
            options.append_to(steps).number(guess.count)
        })?;
        self.guesses.push(guess);
        Ok(())
    }
}

impl State {
    /// The steps that have not been sent. There are none unless the statement is [`Assuming`].
    fn take_steps(&mut self) -> Assumptions {
        let Some(assumptions) = &mut self.assumptions else {
            return Assumptions::default();
        };
        Assumptions {
            steps: take(&mut assumptions.steps),
            step_count: take(&mut assumptions.step_count),
            locks_rows: take(&mut assumptions.locks_rows),
            guesses: take(&mut assumptions.guesses),
            epoch: assumptions.epoch,
            ..Assumptions::default()
        }
    }

    fn take_unused_values(&mut self, id: &[u8], count: u64) -> Option<i64> {
        let mut unused = self.unused_values.iter();
        let position = unused.position(|drawn| drawn.id == id && drawn.count == count)?;
        Some(self.unused_values.remove(position).first)
    }
}
