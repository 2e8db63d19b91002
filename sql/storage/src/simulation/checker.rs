//! Checks that a history is strictly serializable. Each key holds a list, to which a transaction
//! appends its own number.
//!
//! A serializable writer may take its place before a commit that it has not seen. As in PostgreSQL,
//! a reader at a lower level may then see that commit without the writer. So there must be two
//! orders: one that explains all but those readers, and one that explains all but what
//! serializable writers have missed.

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
    pub(super) is_serializable: bool,
}

/// `lists` are the final values.
pub(super) fn check(history: &[Record], lists: &[Vec<usize>]) -> Result<(), String> {
    check_order(history, lists, |record| {
        record.is_serializable || !record.appends.is_empty()
    })?;
    check_order(history, lists, |record| {
        !record.is_serializable || record.appends.is_empty()
    })
}

/// Only the transactions that `must_precede` selects are ordered before the writes they missed.
fn check_order(
    history: &[Record],
    lists: &[Vec<usize>],
    must_precede: impl Fn(&Record) -> bool,
) -> Result<(), String> {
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
                .filter(|_| must_precede(record))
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
