//! Sends several steps of a statement in one request, as a *program*. The store's side is
//! `services/sql/src/program.rs`.
//!
//! A program never waits for a lock, and may stop at any step. Its caller then goes on with
//! ordinary requests, which define what the statement means.
//!
//! | Module | Program |
//! | --- | --- |
//! | [`find`] | Reads index entries and their rows, and locks the rows |
//! | [`assumptions`] | Confirms what an insert has taken for granted, and may commit it |

pub(super) mod assumptions;
pub(super) mod find;

use super::{State, Transaction};
use crate::Place;
use crate::link::Delivery;
use crate::resp::{Args, Reply, malformed};
use bytes::Bytes;
use sql_types::Result;

/// What a program does beside reading.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    None,
    /// It takes guards or sequence values.
    Registration,
    RowLocks,
    Commit,
}

/// How far a program got.
enum Progress {
    /// It has done nothing, because it cannot carry the guards or one of them is not free.
    Refused,
    Ran(Results),
    Committed,
}

struct Results {
    /// Whether every step has taken effect. Otherwise only the guards have.
    is_complete: bool,
    /// The first value of each step that advances a sequence.
    first_values: Vec<Reply>,
    pages: std::vec::IntoIter<Reply>,
}

impl Transaction {
    /// Programs are on unless this turns them off.
    pub fn set_programs(&self, are_on: bool) {
        self.state().avoids_programs = !are_on;
    }

    pub(super) fn can_run_programs(&self, state: &State) -> bool {
        // A reader's locks would belong to the wrong transaction.
        !state.avoids_programs && !state.is_reader
    }

    /// Runs `steps` at the snapshot, after the check of the catalog and the pending guards.
    async fn run_program(&self, place: Place, steps: &Args, effect: Effect) -> Result<Progress> {
        let (args, guards, effect, before) = {
            let mut state = self.open_state()?;
            if state.pending_guards.iter().any(|(own, _)| *own != place) {
                return Ok(Progress::Refused);
            }
            let guards = Vec::from_iter(state.pending_guards.iter().map(|(_, key)| key.clone()));
            let effect = if guards.is_empty() {
                effect
            } else {
                effect.max(Effect::Registration)
            };
            let args = state.begin_program(place, &guards, effect).append(steps);
            (
                args,
                guards,
                effect,
                (state.snapshot, state.catalog_version),
            )
        };
        let command = if effect == Effect::None {
            "SQL.RUN_RO"
        } else {
            "SQL.RUN"
        };
        let delivery = if effect == Effect::Commit {
            Delivery::Commit
        } else {
            Delivery::Immediate
        };
        let reply = self.send_request(place, command, &args, delivery).await;

        let mut state = self.state();
        let is_refused = matches!(reply, Err(_) | Ok(Reply::Null));
        // The statement may now wait for a guard, and its snapshot must be from after that.
        if is_refused && !guards.is_empty() && before.0 == 0 {
            (state.snapshot, state.catalog_version) = before;
        }
        let reply = reply?;
        state.branch(place).is_registered |= effect != Effect::None;
        let mut fields = match reply {
            Reply::Null => return Ok(Progress::Refused),
            Reply::Integer(_) if effect == Effect::Commit => return Ok(Progress::Committed),
            other => other.list()?.into_iter(),
        };
        for key in guards {
            state.hold_guard(key);
        }
        let mut field = || fields.next().ok_or_else(malformed);
        Ok(Progress::Ran(Results {
            is_complete: field()?.flag()?,
            first_values: field()?.list()?,
            pages: fields,
        }))
    }
}

impl State {
    /// The arguments before a program's own steps.
    fn begin_program(&mut self, place: Place, guards: &[Bytes], effect: Effect) -> Args {
        let savepoint = self.savepoints;
        let expected_catalog = self.expected_catalog;
        let branch = self.branch(place);
        let mut args = Args::of(&[]).flag(branch.is_registered).number(savepoint);
        if effect == Effect::None {
            return args;
        }
        // Set before the request, which may be granted even if it is cancelled.
        branch.needs_release = true;
        branch.has_locks |= effect >= Effect::RowLocks;
        if let Some(version) = expected_catalog {
            args = args.arg("CATALOG").number(version);
        }
        for key in guards {
            args = args
                .arg("GUARD")
                .arg(self.guard_mode(key).keyword())
                .arg(place.mirror(key));
        }
        args
    }
}
