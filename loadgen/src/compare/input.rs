//! Reads results, and checks that two of them were measured alike.

use std::path::Path;

use crate::report::{FORMAT, Report, Settings};

pub(super) fn read(path: &Path) -> Result<Report, String> {
    let shown = path.display();
    let text = decoding::read(path).map_err(|error| format!("cannot read {shown}: {error}"))?;
    parse(&text, &shown)
}

pub(super) fn parse(text: &[u8], shown: &dyn std::fmt::Display) -> Result<Report, String> {
    let value: serde_json::Value =
        serde_json::from_slice(text).map_err(|error| format!("{shown} is not JSON: {error}"))?;
    match value.get("format").and_then(serde_json::Value::as_u64) {
        Some(format) if format == u64::from(FORMAT) => {}
        Some(format) => {
            return Err(format!(
                "{shown} has format {format}; this version reads format {FORMAT}"
            ));
        }
        None if value.get("hit_ratio").is_some() => {
            return Err(format!(
                "{shown} is the result of a trace, which has no latencies to compare"
            ));
        }
        None => {
            return Err(format!(
                "{shown} is not a result of 'corewheel bench --json'"
            ));
        }
    }
    serde_json::from_value(value)
        .map_err(|error| format!("{shown} is an incomplete result: {error}"))
}

/// Lists the settings that differ. Seed and address are ignored, because users often vary them.
pub(super) fn differences(before: &Report, after: &Report) -> Vec<String> {
    let fields = |settings: &Settings| -> serde_json::Map<String, serde_json::Value> {
        match serde_json::to_value(settings) {
            Ok(serde_json::Value::Object(fields)) => fields,
            _ => serde_json::Map::new(),
        }
    };
    let left = fields(&before.settings);
    let right = fields(&after.settings);
    // The rate is the result of a search for the knee.
    let knees = before.knee.as_ref().zip(after.knee.as_ref());
    let is_rate_ignored = knees.is_some_and(|(left, right)| left.rules == right.rules);
    let mut differences: Vec<String> = left
        .iter()
        .filter(|(name, _)| name.as_str() != "seed")
        .filter(|(name, _)| !(is_rate_ignored && name.as_str() == "rate_ops_s"))
        .filter(|(name, value)| right.get(*name) != Some(value))
        .map(|(name, value)| {
            format!(
                "{name}: {value} before, {} after",
                right.get(name).unwrap_or(&serde_json::Value::Null)
            )
        })
        .collect();
    let left = &before.environment.machine;
    let right = &after.environment.machine;
    for (name, left, right) in [
        ("cpu", &left.cpu, &right.cpu),
        ("kernel", &left.kernel, &right.kernel),
    ] {
        if left != right {
            differences.push(format!("{name}: '{left}' before, '{right}' after"));
        }
    }
    if (left.cpus, &left.cpus_allowed) != (right.cpus, &right.cpus_allowed) {
        differences.push(format!(
            "cpus: {} of {} before, {} of {} after",
            left.cpus_allowed, left.cpus, right.cpus_allowed, right.cpus
        ));
    }
    differences
}
