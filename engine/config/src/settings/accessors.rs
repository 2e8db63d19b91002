//! Helpers for the getters and setters in the table of settings.

use super::{OutputLimit, Settings, parse_bytes, read_keys};
use std::path::PathBuf;

pub(super) fn keep<T>(place: &mut T, value: T) -> Result<(), String> {
    *place = value;
    Ok(())
}

pub(super) fn reload_keys(settings: &mut Settings) -> Result<(), String> {
    let Some(path) = &settings.encryption_key_file else {
        return Err("no key file to reload: the server was started without --encryption-key-file".into());
    };
    settings.keys = read_keys(path)?.follow(&settings.keys).map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(())
}

pub(super) fn shown_path(path: Option<&PathBuf>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

pub(super) fn path_of(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| text.into())
}

pub(super) fn yes(value: bool) -> String {
    (if value { "yes" } else { "no" }).to_owned()
}

pub(super) fn parse_output_limits(current: &[OutputLimit; 3], text: &str) -> Result<[OutputLimit; 3], String> {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    let mut limits = *current;
    for group in words.chunks_exact(4) {
        let class = match group[0].to_ascii_lowercase().as_str() {
            "normal" => 0,
            "slave" | "replica" => 1,
            "pubsub" => 2,
            _ => return Err("Invalid client class specified in buffer limit configuration.".into()),
        };
        let wrong = |_| "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned();
        limits[class] = OutputLimit {
            hard_bytes: parse_bytes(group[1]).map_err(wrong)? as usize,
            soft_bytes: parse_bytes(group[2]).map_err(wrong)? as usize,
            soft_s: group[3].parse().map_err(|_| wrong(String::new()))?,
        };
    }
    Ok(limits)
}
