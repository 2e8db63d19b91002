//! A linearizability checker for client histories.
//!
//! A history is linearizable if each operation can be assigned a point between its call and its
//! return such that a sequential map, executing them in that order, gives the same replies (Herlihy
//! and Wing, 1990). The checker uses Wing and Gong's backtracking search with Lowe's memoization.
//! It only suits small histories: a few clients, each with one operation in flight.

use crate::collections;
use std::collections::{BTreeMap, HashSet};

/// One operation as a client saw it.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The simulation step at which the request was sent.
    pub called: u64,
    /// The step at which the reply arrived.
    pub returned: u64,
    /// The client's selected database.
    pub db: u16,
    /// The command name and arguments.
    pub words: Vec<String>,
    /// The reply, as one line of text.
    pub reply: String,
}

/// The sequential model: the value of each key in each database.
pub type State = BTreeMap<(u16, String), String>;

/// Returns a linearization as indices into `history`, or `None` if there is none.
pub fn explain(history: &[Operation]) -> Option<Vec<usize>> {
    let mut search = Search {
        history,
        order: Vec::new(),
        done: vec![false; history.len()],
        visited: HashSet::new(),
    };
    search.extend_order(&State::new()).then_some(search.order)
}

struct Search<'a> {
    history: &'a [Operation],
    order: Vec<usize>,
    done: Vec<bool>,
    visited: HashSet<(Vec<bool>, State)>,
}

impl Search<'_> {
    fn extend_order(&mut self, state: &State) -> bool {
        if self.order.len() == self.history.len() {
            return true;
        }
        if !self.visited.insert((self.done.clone(), state.clone())) {
            return false;
        }
        // The next operation must have been called before any other pending operation returned.
        let pending = |search: &Self| {
            (0..search.history.len())
                .filter(|index| !search.done[*index])
                .collect::<Vec<_>>()
        };
        let first_return = pending(self)
            .into_iter()
            .map(|index| self.history[index].returned)
            .min()
            .expect("an operation is pending");
        for index in pending(self) {
            let operation = &self.history[index];
            if operation.called > first_return {
                continue;
            }
            let mut next = state.clone();
            if apply(&mut next, operation.db, &operation.words) != operation.reply {
                continue;
            }
            self.done[index] = true;
            self.order.push(index);
            if self.extend_order(&next) {
                return true;
            }
            self.order.pop();
            self.done[index] = false;
        }
        false
    }
}

/// Applies a command to database `db` of the model, and returns the reply as text. Supports the
/// commands that the workloads use.
///
/// # Panics
/// On any other command.
pub fn apply(state: &mut State, db: u16, args: &[String]) -> String {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let at = |key: &str| (db, key.to_owned());
    let quoted = |value: Option<&String>| {
        value.map_or_else(|| "nil".to_owned(), |value| format!("\"{value}\""))
    };
    if let Some(reply) = collections::apply(state, db, &args) {
        return reply;
    }
    match args.as_slice() {
        ["GET", key] => quoted(state.get(&at(key))),
        ["SET", key, value] => {
            state.insert(at(key), (*value).to_owned());
            "+OK".to_owned()
        }
        ["APPEND", key, tail] => {
            let value = state.entry(at(key)).or_default();
            value.push_str(tail);
            format!(":{}", value.len())
        }
        ["INCR", key] => {
            let value = state.entry(at(key)).or_insert_with(|| "0".to_owned());
            let Some(next) = value
                .parse()
                .ok()
                .and_then(|number: i64| number.checked_add(1))
            else {
                return "-ERR value is not an integer or out of range".to_owned();
            };
            *value = next.to_string();
            format!(":{next}")
        }
        ["MGET", keys @ ..] => format!(
            "[{}]",
            keys.iter()
                .map(|key| quoted(state.get(&at(key))))
                .collect::<Vec<_>>()
                .join(" ")
        ),
        ["MSET", pairs @ ..] => {
            for &[key, value] in pairs.as_chunks::<2>().0 {
                state.insert(at(key), value.to_owned());
            }
            "+OK".to_owned()
        }
        ["MSETNX", pairs @ ..] => {
            if pairs
                .as_chunks::<2>()
                .0
                .iter()
                .any(|&[key, _]| state.contains_key(&at(key)))
            {
                return ":0".to_owned();
            }
            for &[key, value] in pairs.as_chunks::<2>().0 {
                state.insert(at(key), value.to_owned());
            }
            ":1".to_owned()
        }
        ["DEL", keys @ ..] => format!(
            ":{}",
            keys.iter()
                .filter(|key| state.remove(&at(key)).is_some())
                .count()
        ),
        ["EXISTS", keys @ ..] => format!(
            ":{}",
            keys.iter()
                .filter(|key| state.contains_key(&at(key)))
                .count()
        ),
        ["RENAME", from, to] => match state.remove(&at(from)) {
            Some(value) => {
                state.insert(at(to), value);
                "+OK".to_owned()
            }
            None => "-ERR no such key".to_owned(),
        },
        ["COPY", from, to] if from == to => {
            "-ERR source and destination objects are the same".to_owned()
        }
        ["COPY", from, to] => match (state.get(&at(from)).cloned(), state.contains_key(&at(to))) {
            (Some(value), false) => {
                state.insert(at(to), value);
                ":1".to_owned()
            }
            _ => ":0".to_owned(),
        },
        ["FLUSHALL"] => {
            state.clear();
            "+OK".to_owned()
        }
        ["FLUSHDB"] => {
            state.retain(|(of, _), _| *of != db);
            "+OK".to_owned()
        }
        ["SWAPDB", one, other] => {
            let [one, other]: [u16; 2] = [one, other].map(|index| index.parse().expect("an index"));
            let swapped = |db| {
                if db == one {
                    other
                } else if db == other {
                    one
                } else {
                    db
                }
            };
            *state = std::mem::take(state)
                .into_iter()
                .map(|((db, key), value)| ((swapped(db), key), value))
                .collect();
            "+OK".to_owned()
        }
        ["BLPOP", keys @ .., _] => keys
            .iter()
            .find_map(|key| {
                let popped =
                    collections::apply(state, db, &["LPOP", key]).filter(|reply| reply != "nil")?;
                Some(format!("[\"{key}\" {popped}]"))
            })
            .unwrap_or_else(|| "nil[]".to_owned()),
        // A transaction or a script: each argument is a command.
        ["MULTI" | "EVAL" | "EVAL UNDECLARED", lines @ ..] => {
            let replies = lines.iter().map(|line| {
                apply(
                    state,
                    db,
                    &line.split(' ').map(str::to_owned).collect::<Vec<_>>(),
                )
            });
            format!("[{}]", replies.collect::<Vec<_>>().join(" "))
        }
        other => panic!("the model does not support {other:?}"),
    }
}
