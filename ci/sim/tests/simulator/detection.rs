//! Shows that a test detects an injected bug for the right reason.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The message of the panic that `scenario` ends in.
pub(crate) fn failure_of(scenario: impl FnOnce()) -> Option<String> {
    let payload = catch_unwind(AssertUnwindSafe(scenario)).err()?;
    match payload.downcast::<String>() {
        Ok(formatted) => Some(*formatted),
        Err(other) => Some(
            other
                .downcast_ref::<&str>()
                .expect("a panic has a message")
                .to_string(),
        ),
    }
}

/// The first seed with which `scenario` panics with `symptom`. Another panic does not count: it
/// would also occur if the check were missing.
pub(crate) fn detecting_seed(
    bug: impl Debug,
    symptom: &str,
    seeds: impl IntoIterator<Item = u64>,
    scenario: impl Fn(u64),
) -> u64 {
    let has_symptom =
        |seed: &u64| failure_of(|| scenario(*seed)).is_some_and(|why| why.contains(symptom));
    let seed = seeds
        .into_iter()
        .find(has_symptom)
        .unwrap_or_else(|| panic!("no seed detects {bug:?} with `{symptom}`"));
    println!("{bug:?} is detected by seed {seed}");
    seed
}

#[test]
#[should_panic(expected = "no seed detects")]
fn an_unrelated_panic_is_no_detection() {
    detecting_seed("a bug", "lost write", 1..3, |_| {
        panic!("attempt to subtract with overflow")
    });
}
