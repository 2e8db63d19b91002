//! The string workload of the crash simulation.

use netio::sim::Rng;

/// Keys per client and database. The first `KEYS_TIMED` of them sometimes have a TTL.
const KEYS: u64 = 6;
const KEYS_TIMED: u64 = 2;
/// TTLs are either long or very short. A run's clock jumps add up to less than the long TTL, but
/// exceed the short one.
pub(crate) const LONG_MS: u64 = 100 * 3_600_000;
const SHORT_MS_MAX: u64 = 40;

/// A random key whose index is at least `from`.
pub(crate) fn key(rng: &mut Rng, from: u64) -> String {
    format!("k{}", from + rng.below(KEYS - from))
}

/// Generates a command for runs with eviction. Its effect never depends on the existing data.
pub(crate) fn generate_for_eviction(rng: &mut Rng, next_value: &mut u64) -> Vec<String> {
    let mut value = |rng: &mut Rng| {
        *next_value += 1;
        format!("v{next_value}{}", "x".repeat(rng.below(6_000) as usize))
    };
    let plain = |rng: &mut Rng| key(rng, KEYS_TIMED);
    match rng.below(10) {
        0..4 => vec!["SET".to_owned(), plain(rng), value(rng)],
        4 => vec![
            "SET".to_owned(),
            key(rng, 0),
            value(rng),
            "PX".to_owned(),
            LONG_MS.to_string(),
        ],
        5 => {
            let pairs = (0..1 + rng.below(3)).flat_map(|_| [plain(rng), value(rng)]);
            std::iter::once("MSET".to_owned()).chain(pairs).collect()
        }
        6 => vec!["DEL".to_owned(), key(rng, 0)],
        _ => vec!["GET".to_owned(), key(rng, 0)],
    }
}

/// Generates a random command. Keys with a TTL appear only in single-key commands, because they may
/// already have expired.
pub(crate) fn generate(
    rng: &mut Rng,
    db: u16,
    alone: bool,
    next_value: &mut u64,
    stays: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut value = |rng: &mut Rng| {
        *next_value += 1;
        // Occasionally make the value span several sectors.
        let padding = if rng.one_in(12) {
            rng.below(3_000) as usize
        } else {
            0
        };
        format!("v{next_value}{}", "x".repeat(padding))
    };
    let plain = |rng: &mut Rng| key(rng, KEYS_TIMED);
    let timed = |rng: &mut Rng| format!("k{}", rng.below(KEYS_TIMED));
    let ms = |rng: &mut Rng| {
        if rng.one_in(2) {
            LONG_MS
        } else {
            1 + rng.below(SHORT_MS_MAX)
        }
        .to_string()
    };
    let keys = |rng: &mut Rng| -> Vec<String> {
        (0..1 + rng.below(3))
            .map(|_| key(rng, KEYS_TIMED))
            .collect()
    };
    let arg = |text: &str| text.to_owned();
    let (name, args): (&str, Vec<String>) = match rng.below(22) {
        0..4 => ("SET", vec![plain(rng), value(rng)]),
        4 | 5 => ("SET", vec![timed(rng), value(rng), arg("PX"), ms(rng)]),
        6 => ("SET", vec![timed(rng), value(rng)]),
        7 => ("APPEND", vec![plain(rng), format!("+{}", value(rng))]),
        8 | 9 => ("INCR", vec![arg("number")]),
        10 | 11 => (
            "MSET",
            keys(rng)
                .into_iter()
                .flat_map(|key| [key, value(rng)])
                .collect(),
        ),
        12 => (
            "MSETNX",
            keys(rng)
                .into_iter()
                .flat_map(|key| [key, value(rng)])
                .collect(),
        ),
        13 => ("DEL", keys(rng)),
        14 | 15 => ("RENAME", vec![plain(rng), plain(rng)]),
        16 => ("COPY", vec![plain(rng), plain(rng)]),
        17 => match timed(rng) {
            key if stays(&key) && rng.one_in(2) => ("GETEX", vec![key, arg("PERSIST")]),
            key if stays(&key) => ("GETEX", vec![key, arg("PX"), ms(rng)]),
            key => ("DEL", vec![key]),
        },
        18 => ("GET", vec![key(rng, 0)]),
        19 => ("MGET", keys(rng)),
        20 if rng.one_in(6) => match rng.below(3) {
            0 => ("SWAPDB", vec![(db & !1).to_string(), (db | 1).to_string()]),
            1 if alone => ("FLUSHALL", vec![]),
            _ => ("FLUSHDB", vec![]),
        },
        _ => ("GET", vec![timed(rng)]),
    };
    std::iter::once(arg(name)).chain(args).collect()
}
