//! Deletes the keys with a table's prefix that have no row in a snapshot.
//!
//! Each page of keys is looked up in PostgreSQL, so memory is constant and rows need no marker.

use super::catalog::Table;
use super::key;
use super::row::Operation;
use super::target::Target;
use crate::corewheel::partition;
use crate::corewheel::resp::{Args, Reply};
use crate::error::{Error, Result};
use crate::postgres::connection::Connection;
use std::collections::HashSet;

const LOOKUP_KEYS_MAX: usize = 200;

/// Returns the number of deleted keys.
pub(super) fn run(snapshot: &mut Connection, table: &Table, target: &mut Target<'_>, mut progress: impl FnMut(usize)) -> Result<usize> {
    let escape = |character| r"\*?[]".contains(character).then_some('\\').into_iter().chain([character]);
    let pattern: String = table.prefix.chars().flat_map(escape).chain(['*']).collect();
    let mut deleted = 0;
    let mut sweep = |keys: &[Reply], target: &mut Target<'_>| {
        let decoded = keys.iter().filter_map(|key| key::decode(&table.prefix, key.bytes()));
        let candidates: Vec<_> = decoded.filter(|values| values.len() == table.primary_key.len()).collect();
        let existing = look_up(snapshot, table, &candidates)?;
        progress(keys.len());
        keys.iter().filter(|key| !existing.contains(key.text())).try_for_each(|key| {
            deleted += 1;
            target.push(key.bytes().to_vec(), Operation::delete(), None)
        })
    };
    // A cursor is valid on one node, and a scan can miss a partition that moves. Either failure repeats the scan. Errors of `sweep`
    // are nested, so that they end the retries.
    target.cluster.clone().retry(|cluster| {
        let epochs = cluster.settled_epochs()?;
        for partitions in cluster.by_group(0..partition::COUNT) {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let page = cluster.owner(partitions[0])?.call(&Args::of(&["SCAN", &from, "MATCH", &pattern, "COUNT", "1000"]))?;
                if let Err(error) = page.item(1).items().chunks(LOOKUP_KEYS_MAX).try_for_each(|keys| sweep(keys, target)) {
                    return Ok(Err(error));
                }
                cursor = Some(page.item(0).text().to_owned()).filter(|next| next != "0");
            }
        }
        if cluster.settled_epochs()? == epochs {
            Ok(target.flush())
        } else {
            Err(Error::Transient("partitions moved during the sweep".into()))
        }
    })??;
    Ok(deleted)
}

/// Returns the keys of the rows with these primary keys. A value that is invalid for its type fails the query, and is found by bisection.
fn look_up(snapshot: &mut Connection, table: &Table, candidates: &[Vec<String>]) -> Result<HashSet<String>> {
    let mut existing = HashSet::new();
    if candidates.is_empty() {
        return Ok(existing);
    }
    let parameters: Vec<_> = candidates.iter().flatten().map(String::as_str).collect();
    let types = table.primary_key.iter().map(|index| &table.columns[*index].type_name).cycle();
    let placeholders: Vec<_> = (1..=parameters.len()).zip(types).map(|(number, name)| format!("${number}::{name}")).collect();
    let tuples: Vec<_> = placeholders.chunks(table.primary_key.len()).map(|tuple| format!("({})", tuple.join(", "))).collect();
    let columns = table.column_list(table.primary_key.iter().copied());
    let select = format!("SELECT {columns} FROM {} WHERE ({columns}) IN (VALUES {})", table.reference(), tuples.join(", "));
    snapshot.execute("SAVEPOINT lookup")?;
    let result = snapshot.for_each_row(&select, &parameters, |row| {
        existing.insert(key::encode(&table.prefix, row.iter().flatten().copied()));
        Ok(())
    });
    if !matches!(result, Err(Error::InvalidValue(_))) {
        return result.and_then(|()| snapshot.execute("RELEASE lookup")).map(|()| existing);
    }
    snapshot.execute("ROLLBACK TO lookup; RELEASE lookup")?;
    if candidates.len() > 1 {
        for half in candidates.chunks(candidates.len().div_ceil(2)) {
            existing.extend(look_up(snapshot, table, half)?);
        }
    }
    Ok(existing)
}
