//! An incremental linearizability check, with [`history::apply`] as the sequential model.
//!
//! It keeps every state that some order of the operations so far can produce. An operation whose connection closed may have taken
//! effect before that moment, or not at all.

use crate::history::{self, State};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub(super) enum Outcome {
    Replied(String),
    /// The server promised that it had no effect.
    Refused,
    Unknown,
}

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) node: usize,
    /// Positions in the order in which clients observed events.
    pub(super) called: u64,
    pub(super) returned: u64,
    pub(super) time_ms: u64,
    pub(super) db: u16,
    pub(super) args: Vec<String>,
    pub(super) outcome: Outcome,
}

pub(super) fn check(operations: &[&Operation]) -> Result<(), String> {
    let effective = operations.iter().enumerate().filter(|(_, operation)| !matches!(operation.outcome, Outcome::Refused));
    let events: BTreeMap<u64, usize> =
        effective.flat_map(|(index, operation)| [(operation.called, index), (operation.returned, index)]).collect();
    let mut open = BTreeSet::new();
    // Each state, with the open operations that it already includes.
    let mut possible = BTreeSet::from([(State::new(), BTreeSet::<usize>::new())]);
    for index in events.into_values() {
        if open.insert(index) {
            continue;
        }
        let (mut stack, mut visited, mut next) = (Vec::from_iter(possible), BTreeSet::new(), BTreeSet::new());
        while let Some((state, mut included)) = stack.pop() {
            if included.remove(&index) {
                next.insert((state, included));
                continue;
            }
            if !visited.insert((state.clone(), included.clone())) {
                continue;
            }
            for &other in open.difference(&included) {
                let (operation, mut after) = (operations[other], state.clone());
                let reply = history::apply(&mut after, operation.db, &operation.args);
                if if let Outcome::Replied(seen) = &operation.outcome { *seen == reply } else { after != state } {
                    stack.push((after, included.iter().copied().chain([other]).collect()));
                }
            }
            if matches!(operations[index].outcome, Outcome::Unknown) {
                next.insert((state, included));
            }
        }
        if next.is_empty() {
            let recent = operations[..=index].iter().rev().filter(|operation| !matches!(operation.outcome, Outcome::Refused)).take(6);
            let describe = |op: &&Operation| format!("{} ms, node {}, db {}: {:?} {:?}", op.time_ms, op.node, op.db, op.args, op.outcome);
            let (recent, state) = (recent.map(describe).collect::<Vec<_>>().join("\n  after "), visited.first().map(|first| &first.0));
            return Err(format!("not linearizable: {recent}\n  one possible state: {state:?}"));
        }
        open.remove(&index);
        possible = next;
    }
    Ok(())
}
