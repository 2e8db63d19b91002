//! Reports to the engine where a transaction's rows went, so that statements that wait for them can
//! follow a change of primary key.

use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};

/// The row under a key is now under another, or is gone although the key is in use again.
pub(crate) type Move = (Bytes, Option<Bytes>);

/// Reduces a sequence of moves to one for each row that existed before it.
pub(crate) fn compose(moves: Vec<Move>) -> impl Iterator<Item = Move> {
    let mut destinations = BTreeMap::new();
    let mut origins = HashMap::new();
    for (from, to) in moves {
        // A key whose first row has left can only hold a new row.
        if let Some(origin) = origins
            .remove(&from)
            .or_else(|| (!destinations.contains_key(&from)).then_some(from))
        {
            origins.extend(to.clone().map(|to| (to, origin.clone())));
            destinations.insert(origin, to);
        }
    }
    destinations.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn composed(steps: &str) -> String {
        let key = |byte: u8| Bytes::from(vec![byte]);
        let moves = steps
            .split(' ')
            .map(str::as_bytes)
            .map(|step| (key(step[0]), step.get(1).copied().map(key)))
            .collect();
        let steps = compose(moves)
            .map(|(from, to)| String::from_utf8([from, to.unwrap_or_default()].concat()).unwrap());
        steps.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_original_row_has_one_destination() {
        assert_eq!(composed("ax a ba b xb"), "ab ba");
        assert_eq!(composed("ab b"), "a");
        assert_eq!(composed("ab a ac"), "ab");
    }
}
