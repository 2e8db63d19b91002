//! Reports what value compression saves, or estimates what it would.

use super::checks::{Finding, Verdict, finding, good};
use super::facts::Facts;
use crate::format::bytes;
use crate::info::Info;
use crate::link::Link;
use crate::reply::{field, number};

const CHECK: &str = "compression";
const TURN_ON: &str = "CONFIG SET value-compression auto, and update the configuration file";
/// A smaller gain is not worth the CPU time.
const GAIN_MIN: f64 = 1.3;
/// A smaller sample is not representative.
const SAMPLED_BYTES_MIN: i64 = 64 << 10;

/// How many times as many keys the same memory would hold, judging by one database.
pub(super) struct Estimate {
    db: u32,
    keys: i64,
    gain: f64,
}

/// Samples the database with the most keys, and leaves it selected. `None` if compression is in
/// use, or the server cannot estimate.
pub(super) fn estimate(link: &mut Link, info: &Info) -> Option<Estimate> {
    info.get("corewheel_version")?;
    if info
        .count("compressed_values")
        .is_some_and(|count| count > 0)
    {
        return None;
    }
    let sizes = info
        .numbered("db")
        .filter_map(|(db, row)| Some((row.number("keys")? as u64, db)));
    let (_, db) = sizes.max()?;
    link.ask(&format!("SELECT {db}")).ok()?;
    let reply = link.ask("MEMORY COMPRESSIBILITY").ok()?;
    let count = |name| number(field(&reply, name)?);
    let plain_bytes = count("plain-bytes").filter(|bytes| *bytes >= SAMPLED_BYTES_MIN)?;
    Some(Estimate {
        db,
        keys: count("sampled-keys")?,
        gain: plain_bytes as f64 / count("compressed-bytes")?.max(1) as f64,
    })
}

pub(super) fn examine(facts: &Facts) -> Option<Finding> {
    let info = &facts.info;
    let is_off = facts
        .config
        .get("value-compression")
        .is_some_and(|mode| mode == "off");
    if let Some(names) = info
        .get("compression_unknown_namespaces")
        .filter(|it| !it.is_empty())
    {
        let measured = format!("value-compression names {names}");
        let reason = "No namespace has that name, so the exception has no effect.";
        let fix = "correct it with CONFIG SET value-compression, and in the configuration file";
        return finding(CHECK, Verdict::Advice, measured, reason, fix);
    }
    if info
        .count("compressed_values")
        .is_some_and(|count| count > 0)
    {
        let cpu_us = [
            "compressions_usec",
            "decompressions_usec",
            "dictionary_trainings_usec",
        ];
        let cpu_us: u64 = cpu_us.into_iter().filter_map(|name| info.count(name)).sum();
        let measured = format!(
            "{} of values take {} (ratio {}), for {:.1} s of CPU so far",
            bytes(info.count("compressed_original_bytes")?),
            bytes(info.count("compressed_bytes")?),
            info.get("compression_ratio")?,
            cpu_us as f64 / 1e6
        );
        if is_off {
            let reason = "Compression is off, so these values take their whole size once they \
                          change, and may no longer fit.";
            return finding(CHECK, Verdict::Advice, measured, reason, TURN_ON);
        }
        return good(CHECK, measured);
    }
    let Estimate { db, keys, gain } = facts.compression.as_ref()?;
    let measured = format!(
        "compressed, database {db} would hold about {gain:.1} times as many keys in the same \
         memory ({keys} keys sampled)"
    );
    let limit_bytes = info.count("maxmemory").unwrap_or(0);
    let is_half_full = limit_bytes > 0 && info.counted_memory_bytes()? > limit_bytes / 2;
    if is_off && is_half_full && *gain >= GAIN_MIN {
        let reason =
            "Compression is off. It applies only to the least used values, when memory is short.";
        return finding(CHECK, Verdict::Advice, measured, reason, TURN_ON);
    }
    good(CHECK, measured)
}
