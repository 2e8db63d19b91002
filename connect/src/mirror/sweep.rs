//! Deletes the keys that the mirror wrote for a table and that have no row in a snapshot.
//!
//! Each page of keys is looked up in PostgreSQL, so memory is constant.

use super::catalog::Table;
use super::key;
use super::row::Operation;
use super::target::{Target, ownership_set};
use crate::corewheel::{partition, scan};
use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use std::collections::HashSet;
use wire::ArgList;

const LOOKUP_KEYS_MAX: usize = 200;

/// Returns the number of deleted keys.
pub(super) fn run(
    snapshot: &mut Connection,
    table: &Table,
    target: &mut Target<'_>,
    mut progress: impl FnMut(usize),
) -> Result<usize> {
    let pattern = scan::prefix_pattern(&table.prefix, 0);
    let mut cluster = target.cluster.clone();
    let mut deleted = 0;
    let mut sweep = |pending: &mut Vec<String>| -> Result<()> {
        for keys in std::mem::take(pending).chunks(LOOKUP_KEYS_MAX) {
            let candidates: Vec<_> = keys
                .iter()
                .filter_map(|key| table.primary_key_of(key.as_bytes()))
                .collect();
            let existing = look_up(snapshot, table, &candidates)?;
            progress(keys.len());
            for key in keys.iter().filter(|key| !existing.contains(*key)) {
                deleted += 1;
                target.push(key.clone().into(), Operation::delete(), None)?;
            }
        }
        Ok(())
    };
    // Small partitions share a query.
    let mut pending = Vec::new();
    for partition in 0..partition::COUNT {
        let set = ownership_set(&cluster.partition_keys[partition]);
        // A cursor is valid on one node, so a retry starts the set again. Errors of `sweep` are
        // nested, so that they end the retries.
        cluster.retry(|cluster| {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let page = cluster.owner(partition)?.call(&ArgList::of(&[
                    "SSCAN", &set, &from, "MATCH", &pattern, "COUNT", "1000",
                ]))?;
                pending.extend(page.item(1).items().iter().map(|key| key.text().to_owned()));
                if pending.len() >= LOOKUP_KEYS_MAX
                    && let Err(error) = sweep(&mut pending)
                {
                    return Ok(Err(error));
                }
                cursor = Some(page.item(0).text().to_owned()).filter(|next| next != "0");
            }
            Ok(Ok(()))
        })??;
    }
    sweep(&mut pending)?;
    target.flush()?;
    Ok(deleted)
}

/// Returns the keys of the rows with these primary keys. A value that is invalid for its type fails
/// the query, and is found by bisection.
fn look_up(
    snapshot: &mut Connection,
    table: &Table,
    candidates: &[Vec<String>],
) -> Result<HashSet<String>> {
    let mut existing = HashSet::new();
    if candidates.is_empty() {
        return Ok(existing);
    }
    let parameters: Vec<_> = candidates.iter().flatten().map(String::as_str).collect();
    let types = table
        .primary_key
        .iter()
        .map(|index| &table.columns[*index].type_name)
        .cycle();
    let placeholders: Vec<_> = (1..=parameters.len())
        .zip(types)
        .map(|(number, name)| format!("${number}::{name}"))
        .collect();
    let tuples: Vec<_> = placeholders
        .chunks(table.primary_key.len())
        .map(|tuple| format!("({})", tuple.join(", ")))
        .collect();
    let columns = table.column_list(table.primary_key.iter().copied());
    let select = format!(
        "SELECT {columns} FROM {} WHERE ({columns}) IN (VALUES {})",
        table.reference(),
        tuples.join(", ")
    );
    snapshot.execute("SAVEPOINT lookup")?;
    let result = snapshot.for_each_row(&select, &parameters, |row| {
        existing.insert(key::encode(&table.prefix, row.iter().flatten().copied()));
        Ok(())
    });
    if !matches!(result, Err(Error::InvalidValue(_))) {
        return result
            .and_then(|()| snapshot.execute("RELEASE lookup"))
            .map(|()| existing);
    }
    snapshot.execute("ROLLBACK TO lookup; RELEASE lookup")?;
    if candidates.len() > 1 {
        for half in candidates.chunks(candidates.len().div_ceil(2)) {
            existing.extend(look_up(snapshot, table, half)?);
        }
    }
    Ok(existing)
}
