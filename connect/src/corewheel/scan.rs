//! Lists the keys that match a pattern, in all groups.

use super::cluster::Cluster;
use super::partition;
use super::resp::Reply;
use crate::error::Result;
use wire::ArgList;

/// Visits each page of keys. A cursor is valid on one node, so a failed scan starts over. A
/// partition that moves can be missed.
pub(crate) fn keys(
    cluster: &mut Cluster,
    pattern: &str,
    mut visit: impl FnMut(&[Reply]) -> Result<()>,
) -> Result<()> {
    for partitions in cluster.by_group(0..partition::COUNT) {
        let mut cursor = Some("0".to_owned());
        while let Some(from) = cursor {
            let page = cluster.owner(partitions[0])?.call(&ArgList::of(&[
                "SCAN", &from, "MATCH", pattern, "COUNT", "1000",
            ]))?;
            visit(page.item(1).items())?;
            cursor = Some(page.item(0).text().to_owned()).filter(|next| next != "0");
        }
    }
    Ok(())
}

/// Sends `command` once for each of these keys of one group, in one pipeline.
pub(crate) fn call_for_each<'a>(
    cluster: &mut Cluster,
    command: &[&str],
    keys: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<Vec<Reply>> {
    let Some(first) = keys.clone().next() else {
        return Ok(Vec::new());
    };
    let request = |key: &[u8]| {
        let mut request = ArgList::of(command);
        request.push(key);
        request.request()
    };
    cluster.attempt(|cluster| {
        let leader = cluster.owner(partition::of_key(first))?;
        leader.send(&Vec::from_iter(keys.clone().flat_map(request)))?;
        keys.clone().map(|_| leader.receive()).collect()
    })
}

/// The glob pattern for the keys that start with `prefix`.
pub(crate) fn prefix_pattern(prefix: &str) -> String {
    let escape = |character| {
        r"\*?[]"
            .contains(character)
            .then_some('\\')
            .into_iter()
            .chain([character])
    };
    prefix.chars().flat_map(escape).chain(['*']).collect()
}
