//! `--stat`: one line of `INFO` figures per interval, in the columns of redis-cli.

use super::CliOptions;
use super::printer::{Format, write_out};
use super::session::Session;
use crate::info::Info;
use crate::link::Link;
use crate::{ToolError, reply};
use serde::Serialize;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
const LINES_PER_HEADER: u64 = 20;
const HEADER: &str = "\
------- data ------ --------------------- load -------------------- - child -
keys       mem      clients blocked requests            connections          \n";

pub(super) fn run(session: &mut Session, options: &CliOptions) -> Result<(), ToolError> {
    let is_json = options.printer().format == Format::Json;
    let mut previous_requests = None;
    for index in 0..options.repetitions().unwrap_or(u64::MAX) {
        if index > 0 {
            std::thread::sleep(options.interval_or(INTERVAL));
        }
        let read = |link: &mut Link| {
            let text = reply::text(&link.ask("INFO")?);
            Ok(Info::parse(&text.unwrap_or_default()))
        };
        let infos: Vec<Info> = session.retrying(|links| links.iter_mut().map(read).collect())?;
        let stats = Stats::of(&infos, previous_requests);
        previous_requests = Some(stats.requests);
        if is_json {
            write_out(serde_json::to_string(&stats).expect("plain fields") + "\n")?;
            continue;
        }
        if index.is_multiple_of(LINES_PER_HEADER) {
            write_out(HEADER)?;
        }
        write_out(stats.line())?;
    }
    Ok(())
}

#[derive(Serialize)]
struct Stats {
    keys: u64,
    memory_bytes: u64,
    clients: u64,
    blocked: u64,
    requests: u64,
    new_requests: u64,
    connections: u64,
    /// The background work in progress.
    child: String,
}

impl Stats {
    /// The totals of these servers.
    fn of(infos: &[Info], previous_requests: Option<u64>) -> Stats {
        let count = |name| {
            infos
                .iter()
                .filter_map(|info| info.count(name))
                .sum::<u64>()
        };
        let keys: f64 = infos
            .iter()
            .flat_map(|info| info.numbered("db"))
            .filter_map(|(_, row)| row.number("keys"))
            .sum();
        let requests = count("total_commands_processed");
        let activities = [
            ("rdb_bgsave_in_progress", "SAVE"),
            ("aof_rewrite_in_progress", "AOF"),
            ("loading", "LOAD"),
        ];
        let running: Vec<&str> = activities
            .into_iter()
            .filter(|(field, _)| infos.iter().any(|info| info.is(field, "1")))
            .map(|(_, name)| name)
            .collect();
        Stats {
            keys: keys as u64,
            memory_bytes: count("used_memory"),
            clients: count("connected_clients"),
            blocked: count("blocked_clients"),
            requests,
            // A restart resets the counter.
            new_requests: requests.saturating_sub(previous_requests.unwrap_or(requests)),
            connections: count("total_connections_received"),
            child: running.join("+"),
        }
    }

    fn line(&self) -> String {
        let requests = format!("{} (+{})", self.requests, self.new_requests);
        format!(
            "{:<10} {:<8} {:<7} {:<7} {requests:<19} {:<11} {}\n",
            self.keys,
            short_size(self.memory_bytes),
            self.clients,
            self.blocked,
            self.connections,
            self.child
        )
    }
}

/// `1.26M`. It has no space, so that scripts can split the line into columns.
fn short_size(bytes: u64) -> String {
    let units = [('G', 1_u64 << 30), ('M', 1 << 20), ('K', 1 << 10)];
    match units.iter().find(|(_, unit)| bytes >= *unit) {
        Some((letter, unit)) => format!("{:.2}{letter}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_sums_the_databases_and_names_background_work() {
        let info = [Info::parse(
            "used_memory:1572864\nconnected_clients:3\ntotal_commands_processed:50\n\
             total_connections_received:9\nrdb_bgsave_in_progress:1\ndb0:keys=5\ndb3:keys=2\n",
        )];
        assert_eq!(
            Stats::of(&info, Some(40)).line(),
            "7          1.50M    3       0       50 (+10)            9           SAVE\n"
        );
        assert_eq!(Stats::of(&info, Some(60)).new_requests, 0);
    }
}
