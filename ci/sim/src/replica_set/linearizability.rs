//! An incremental linearizability check, with [`history::apply`] as the sequential model.
//!
//! It keeps every state that some order of the operations so far can produce. An operation whose
//! connection closed may have taken effect before that moment, or not at all.

use crate::history::{self, State};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub enum Outcome {
    Replied(String),
    /// The server promised that it had no effect.
    Refused,
    Unknown,
}

#[derive(Debug)]
pub struct Operation {
    pub node: usize,
    /// Positions in the order in which clients observed events.
    pub called: u64,
    pub returned: u64,
    pub time_ms: u64,
    pub db: u16,
    pub args: Vec<String>,
    pub outcome: Outcome,
}

/// Keys that no operation of the workloads combines with any others.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Object<'a> {
    Counter(&'a str),
    Lists,
    Strings,
}

impl Operation {
    /// `None` if the operation covers whole databases.
    fn object(&self) -> Option<Object<'_>> {
        match self.args[0].as_str() {
            "FLUSHALL" | "FLUSHDB" | "SWAPDB" => None,
            "INCR" => Some(Object::Counter(&self.args[1])),
            "RPUSH" | "BLPOP" | "LMOVE" => Some(Object::Lists),
            _ => Some(Object::Strings),
        }
    }
}

/// A history is linearizable exactly if that of each object is. Checked together, their numbers of
/// possible states would multiply. Beyond `states_max` states, the check fails instead of
/// exhausting the machine's memory.
pub fn check(operations: &[&Operation], states_max: usize) -> Result<(), String> {
    let mut by_object = BTreeMap::<_, Vec<_>>::new();
    for &operation in operations {
        let Some(object) = operation.object() else {
            return check_together(operations, states_max);
        };
        by_object
            .entry((operation.db, object))
            .or_default()
            .push(operation);
    }
    by_object
        .values()
        .try_for_each(|operations| check_together(operations, states_max))
}

fn check_together(operations: &[&Operation], states_max: usize) -> Result<(), String> {
    let effective = operations
        .iter()
        .enumerate()
        .filter(|(_, operation)| !matches!(operation.outcome, Outcome::Refused));
    let events: BTreeMap<u64, usize> = effective
        .flat_map(|(index, operation)| [(operation.called, index), (operation.returned, index)])
        .collect();
    let mut open = BTreeSet::new();
    // Each state, with the open operations that it already includes.
    let mut possible = BTreeSet::from([(State::new(), BTreeSet::<usize>::new())]);
    for index in events.into_values() {
        if open.insert(index) {
            continue;
        }
        let mut stack = Vec::from_iter(possible);
        let mut visited = BTreeSet::new();
        let mut next = BTreeSet::new();
        while let Some((state, mut included)) = stack.pop() {
            if included.remove(&index) {
                next.insert((state, included));
                continue;
            }
            if !visited.insert((state.clone(), included.clone())) {
                continue;
            }
            if visited.len() > states_max {
                return Err(format!(
                    "too many possible states to check, with {} open operations at {:?}",
                    open.len(),
                    operations[index]
                ));
            }
            for &other in open.difference(&included) {
                let operation = operations[other];
                let mut after = state.clone();
                let reply = history::apply(&mut after, operation.db, &operation.args);
                if if let Outcome::Replied(seen) = &operation.outcome {
                    *seen == reply
                } else {
                    after != state
                } {
                    stack.push((after, included.iter().copied().chain([other]).collect()));
                }
            }
            if matches!(operations[index].outcome, Outcome::Unknown) {
                next.insert((state, included));
            }
        }
        if next.is_empty() {
            let recent = operations[..=index]
                .iter()
                .rev()
                .filter(|operation| !matches!(operation.outcome, Outcome::Refused))
                .take(6);
            let describe = |op: &&Operation| {
                format!(
                    "{} ms, node {}, db {}: {:?} {:?}",
                    op.time_ms, op.node, op.db, op.args, op.outcome
                )
            };
            let recent = recent.map(describe).collect::<Vec<_>>().join("\n  after ");
            let state = visited.first().map(|first| &first.0);
            return Err(format!(
                "not linearizable: {recent}\n  one possible state: {state:?}"
            ));
        }
        open.remove(&index);
        possible = next;
    }
    Ok(())
}
