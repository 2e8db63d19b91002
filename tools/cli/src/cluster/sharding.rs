//! The subcommands for a sharded cluster. The cluster carries out a plan by itself; this tool
//! starts it and shows its progress.

use super::{Common, cell, items, table};
use crate::format::bytes;
use crate::{EXIT_FAILED, Output, ToolError, reply};
use clap::Args;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{IsTerminal, stdin};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the progress display waits for a node that is down.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(super) struct PlanOptions {
    /// Show the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Copy at most this much per second, such as 20mb; 0 is unlimited
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    rate: Option<u64>,
    /// Exit once the moves have started
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    common: Common,
}

impl PlanOptions {
    /// `command` is the `REPLICASET` subcommand with its arguments.
    pub(super) fn run(&self, command: &[&str]) -> Result<u8, ToolError> {
        let server = self.common.server()?;
        let rate = self.rate.map(|rate| rate.to_string());
        let command: Vec<&str> = command
            .iter()
            .copied()
            .chain(rate.iter().flat_map(|rate| ["RATE", rate]))
            .collect();
        if self.dry_run || !self.yes {
            let preview = server.ask(&[&command[..], &["DRYRUN"]].concat())?;
            self.common.print(&preview, plan);
            let changes_nothing = command[0] == "REBALANCE" && items(&preview["moves"]).is_empty();
            if self.dry_run || changes_nothing {
                return Ok(0);
            }
            confirm()?;
        }
        let started = server.ask(&command)?;
        if self.yes {
            self.common.print(&started, plan);
        }
        if self.no_wait {
            return Ok(0);
        }
        let report = follow(|| server.ask(&["GROUPS"]))?;
        if matches!(self.common.output, Output::Text) {
            self.common.print(&report, groups);
            if let ["DRAIN", name, ..] = command[..]
                && items(&report["groups"])
                    .iter()
                    .all(|group| group["name"] != name)
            {
                println!("Group {name} was removed. Its nodes can be stopped.");
            }
        }
        report["error"].as_str().map_or(Ok(0), |error| {
            eprintln!(
                "corewheel: the plan was not completed: {}",
                reply::harmless(error)
            );
            Ok(EXIT_FAILED)
        })
    }
}

pub(super) fn confirm() -> Result<(), ToolError> {
    if !stdin().is_terminal() {
        return Err(ToolError::Usage(
            "nothing was changed; add --yes to proceed without a prompt".to_owned(),
        ));
    }
    eprint!("Proceed? [y/N] ");
    let mut answer = String::new();
    stdin()
        .read_line(&mut answer)
        .map_err(ToolError::step("cannot read the answer"))?;
    if ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        Ok(())
    } else {
        Err(ToolError::Refused("nothing was changed".into()))
    }
}

/// Prints progress until the plan has ended, and returns the last report.
fn follow(fetch: impl Fn() -> Result<Value, ToolError>) -> Result<Value, ToolError> {
    let mut shown = String::new();
    let mut answered = Instant::now();
    loop {
        let line = match fetch() {
            Ok(report) => {
                answered = Instant::now();
                let groups = items(&report["groups"]);
                if report["is_current"] == true
                    && report["remaining"] == 0
                    && groups.iter().all(|group| group["state"] != "draining")
                {
                    return Ok(report);
                }
                let down = groups.iter().filter(|group| group["leader"].is_null());
                down.fold(progress(&report), |line, group| {
                    format!("{line}; group {} has no leader", cell(&group["name"]))
                })
            }
            Err(error) if answered.elapsed() < OUTAGE_MAX => format!("Waiting: {error}"),
            Err(error) => {
                return Err(ToolError::Unreachable(format!(
                    "{error}; the moves continue, see `corewheel cluster groups`"
                )));
            }
        };
        if line != shown {
            eprintln!("{}", reply::harmless(&line));
            shown = line;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn progress(report: &Value) -> String {
    let planned = number(&report["planned"]);
    if planned == 0 {
        return "Finishing".to_owned();
    }
    format!(
        "Moved {} of {planned} partitions",
        planned.saturating_sub(number(&report["remaining"]))
    )
}

fn plan(report: &Value) -> (String, bool) {
    let moves = items(&report["moves"]);
    if moves.is_empty() {
        return ("No partition needs to move.\n".to_owned(), true);
    }
    let mut totals = BTreeMap::<[String; 2], [u64; 3]>::new();
    for step in moves {
        let total = totals
            .entry([cell(&step["from"]), cell(&step["to"])])
            .or_default();
        *total = [
            total[0] + 1,
            total[1] + number(&step["keys"]),
            total[2] + number(&step["bytes"]),
        ];
    }
    let rows = totals.into_iter().map(|([from, to], [count, keys, size])| {
        [from, to, count.to_string(), keys.to_string(), bytes(size)]
    });
    let limit = match number(&report["bytes_per_second"]) {
        0 => String::new(),
        rate => format!(", at most {} per second", bytes(rate)),
    };
    let mut text = format!(
        "Plan: move {} partitions{limit}.\n\n{}\n",
        moves.len(),
        table(["FROM", "TO", "PARTITIONS", "KEYS", "SIZE"], rows)
    );
    let weighed: Vec<String> = items(&report["weighed"]).iter().map(cell).collect();
    text.extend((!weighed.is_empty()).then(|| {
        format!(
            "The partitions were weighed by {}.\n",
            weighed.join(" and ")
        )
    }));
    text.extend(
        items(&report["warnings"])
            .iter()
            .map(|warning| format!("Warning: {}\n", cell(warning))),
    );
    (text, true)
}

pub(super) fn groups(report: &Value) -> (String, bool) {
    let groups = items(&report["groups"]);
    let row = |group: &Value| {
        let [name, state, leader, partitions, keys] =
            ["name", "state", "leader", "partitions", "keys"].map(|field| cell(&group[field]));
        let members = items(&group["members"]);
        let alive = format!(
            "{}/{}",
            members
                .iter()
                .filter(|member| member["health"] == "alive")
                .count(),
            members.len()
        );
        [
            name,
            state,
            leader,
            alive,
            partitions,
            keys,
            group["memory_bytes"].as_u64().map_or("-".to_owned(), bytes),
        ]
    };
    let mut text = table(
        [
            "GROUP",
            "STATE",
            "LEADER",
            "ALIVE",
            "PARTITIONS",
            "KEYS",
            "MEMORY",
        ],
        groups.iter().map(row),
    );
    let pins = report["pins"].as_object().into_iter().flatten();
    text.extend(pins.map(|(partition, group)| {
        format!(
            "Partition {} is pinned to {}.\n",
            reply::harmless(partition),
            cell(group)
        )
    }));
    text.extend((report["remaining"] != 0).then(|| progress(report) + ".\n"));
    text.extend(
        report["error"]
            .as_str()
            .map(|error| format!("The last plan stopped: {error}\n")),
    );
    text.extend(problems(report).map(|problem| format!("Problem: {problem}\n")));
    (text, problems(report).next().is_none())
}

/// The groups without a leader.
pub(super) fn problems(report: &Value) -> impl Iterator<Item = String> {
    let down = items(&report["groups"])
        .iter()
        .filter(|group| group["leader"].is_null());
    down.map(|group| format!("group {} has no reachable leader", cell(&group["name"])))
}

/// A line for `cluster status`, or nothing if the replica set is not part of a sharded cluster.
pub(super) fn membership(report: &Value) -> String {
    let groups = items(&report["groups"]);
    let names: Vec<String> = groups.iter().map(|group| cell(&group["name"])).collect();
    match groups.iter().find(|group| group["id"] == report["own"]) {
        Some(own) => {
            format!(
                "\nThis is group {}, with {} partitions. Groups: {}.\n",
                cell(&own["name"]),
                own["partitions"],
                names.join(", ")
            )
        }
        None if report.is_null() => String::new(),
        None => "\nThis group was removed from its cluster.\n".to_owned(),
    }
}

pub(super) fn cancelled(report: &Value) -> (String, bool) {
    (
        format!(
            "Cancelled {} moves; {} in progress will finish.\n",
            report["cancelled"], report["active"]
        ),
        true,
    )
}

pub(super) fn backup(report: &Value) -> (String, bool) {
    let rows = items(&report["groups"])
        .iter()
        .map(|group| [cell(&group["name"]), cell(&group["backup"])]);
    let text = format!(
        "{}\nCreated cluster backup {}.\n",
        table(["GROUP", "BACKUP"], rows),
        cell(&report["id"])
    );
    (text, true)
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// Parses a size, or a size per second.
fn parse_bytes(text: &str) -> Result<u64, String> {
    let size = text.to_lowercase().replace(' ', "");
    client::size::parse(size.trim_end_matches("/s"))
        .ok_or_else(|| "expected a size such as 500kb or 20mb".to_owned())
}
