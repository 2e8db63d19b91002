//! Checks that a history is strictly serializable. Each key holds a list, to which a transaction
//! appends its own number.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum End {
    #[default]
    Unknown,
    Aborted,
    /// The transactions from this number on began after the acknowledgement.
    Committed(usize),
}

#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) reads: Vec<(usize, Vec<usize>)>,
    pub(super) appends: Vec<usize>,
    pub(super) end: End,
}

/// `lists` are the final values.
pub(super) fn check(history: &[Record], lists: &[Vec<usize>]) -> Result<(), String> {
    let mut successors = BTreeMap::<usize, BTreeSet<usize>>::new();
    let mut order = |first: usize, second: usize| {
        successors
            .entry(first)
            .or_default()
            .extend((first != second).then_some(second))
    };
    lists
        .iter()
        .flat_map(|list| list.windows(2))
        .for_each(|pair| order(pair[0], pair[1]));
    let applied = |number: usize| lists.iter().flatten().filter(|own| **own == number).count();
    for (number, record) in history.iter().enumerate() {
        match (record.end, applied(number)) {
            (End::Unknown | End::Aborted, 0) => continue,
            (End::Unknown | End::Committed(_), count) if count == record.appends.len() => {}
            (_, count) => {
                return Err(format!(
                    "{count} writes of transaction {number} took effect: {record:?}"
                ));
            }
        }
        for (key, seen) in &record.reads {
            let rest = lists[*key]
                .strip_prefix(&seen[..])
                .ok_or_else(|| format!("transaction {number} read a lost write: {record:?}"))?;
            seen.last()
                .into_iter()
                .for_each(|writer| order(*writer, number));
            rest.first()
                .into_iter()
                .for_each(|writer| order(number, *writer));
        }
        if let End::Committed(next) = record.end {
            (next..history.len()).for_each(|later| order(number, later));
        }
    }
    while !successors.is_empty() {
        let last = successors
            .iter()
            .rev()
            .find(|(_, later)| later.iter().all(|number| !successors.contains_key(number)));
        let last = *last
            .ok_or_else(|| {
                format!(
                    "no serial order fits the transactions up to {:?}",
                    successors.keys().last()
                )
            })?
            .0;
        successors.remove(&last);
    }
    Ok(())
}
