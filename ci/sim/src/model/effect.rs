//! The reply and effect of a command under sequential execution.

use super::{Deadline, Expected, Moment, Place, Stored};
use crate::history;
use std::collections::BTreeMap;

/// The TTL that a command sets.
pub(super) fn ttl_ms(args: &[String]) -> Option<u64> {
    let at = args.iter().position(|arg| arg == "PX")?;
    args.get(at + 1)?.parse().ok()
}

/// Returns a command's expected reply and the state after it.
pub(super) fn effect(
    before: &BTreeMap<Place, Stored>,
    db: u16,
    args: &[String],
    called: Moment,
) -> (Expected, BTreeMap<Place, Stored>) {
    let mut after = before.clone();
    let line: Vec<&str> = args.iter().map(String::as_str).collect();
    let at = |key: &str| (db, key.to_owned());
    let deadline = ttl_ms(args).map(|ms| Deadline {
        earliest: called.clock_min + ms,
        latest: u64::MAX,
    });
    let expect_value = |stored: Option<&Stored>| match stored {
        Some(stored) if stored.deadline.is_some() => Expected::Timed(stored.clone()),
        stored => Expected::Text(stored.map_or_else(
            || "nil".to_owned(),
            |stored| format!("\"{}\"", stored.value),
        )),
    };
    let expected = match line.as_slice() {
        ["SET", key, value, "PX", _] => {
            after.insert(
                at(key),
                Stored {
                    value: (*value).to_owned(),
                    deadline,
                },
            );
            Expected::Text("+OK".to_owned())
        }
        ["GETEX", key, rest @ ..] => {
            // Only sent for keys that are certain to exist, unless the write that created them was
            // rejected.
            if let Some(stored) = after.get_mut(&at(key)) {
                stored.deadline = if rest == ["PERSIST"] { None } else { deadline };
            }
            expect_value(before.get(&at(key)))
        }
        ["GET", key] => expect_value(before.get(&at(key))),
        ["DEL", key]
            if before
                .get(&at(key))
                .is_some_and(|stored| stored.deadline.is_some()) =>
        {
            let deadline = after.remove(&at(key)).and_then(|stored| stored.deadline);
            Expected::Removed(deadline.expect("checked by the match guard"))
        }
        ["SWAPDB", ..] => {
            after = before
                .iter()
                .map(|((of, key), stored)| ((of ^ 1, key.clone()), stored.clone()))
                .collect();
            Expected::Text("+OK".to_owned())
        }
        _ => {
            let mut plain: history::State = before
                .iter()
                .map(|(place, stored)| (place.clone(), stored.value.clone()))
                .collect();
            let reply = history::apply(&mut plain, db, args);
            let retained_expiry = |place: &Place, value: &String| {
                before
                    .get(place)
                    .filter(|stored| stored.value == *value)
                    .and_then(|s| s.deadline)
            };
            after = plain
                .into_iter()
                .map(|(place, value)| {
                    (
                        place.clone(),
                        Stored {
                            deadline: retained_expiry(&place, &value),
                            value,
                        },
                    )
                })
                .collect();
            Expected::Text(reply)
        }
    };
    (expected, after)
}
