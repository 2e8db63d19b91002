//! `corewheel cluster`: inspects and changes a replica set or sharded cluster through the
//! `REPLICASET` commands.

mod sharding;
mod upgrade;

use crate::format::span;
use crate::health::{Problem, configuration_problems};
use crate::info::Info;
use crate::link::{Link, WaitPolicy};
use crate::{EXIT_FAILED, Output, ToolError, ended, reply};
use clap::{Args, Subcommand};
use client::Endpoint;
use client::target::{Login, TargetOptions};
use serde_json::{Value, json};
use sharding::PlanOptions;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

/// Verification reads all data, so changes may take much longer than queries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);

const EXAMPLES: &str = "Examples:
  corewheel cluster status -p 6380
  corewheel cluster transfer-leader 10.0.0.2:7379
  corewheel cluster verify -o json
  corewheel cluster rebalance --dry-run
  corewheel cluster drain east --rate 20mb --yes

Connect to any node. MEMBER is a node's ID, peer address or client address.
Exit status: 0 success, 1 refused, degraded or inconsistent, 2 usage error, 6 connection failed.";

/// Inspect and change a replica set or sharded cluster.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct ClusterOptions {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Show the leader, and each member's role, health and lag
    Status(Common),
    /// List the recent terms and their leaders
    History(Common),
    /// Move leadership to another voter
    TransferLeader {
        /// The new leader [default: the most suitable voter]
        member: Option<String>,
        /// Do not wait for running commands. The outcome of uncommitted writes is then unknown
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Set the clock that decides expiry back to the leader's system clock; writes pause while
    /// every key is scanned
    ResetClock(Common),
    /// Make a learner a voter
    Promote(OnMember),
    /// Remove a member
    Remove(OnMember),
    /// Compare the members' data; commands pause for one commit
    Verify(Common),
    /// List the groups of a sharded cluster, and the progress of partition moves
    Groups(Common),
    /// Spread the partitions evenly over the groups. The moves continue if this command is
    /// interrupted
    Rebalance(PlanOptions),
    /// Move all partitions out of a group, and remove it unless it is the first
    Drain {
        /// The group's name
        group: String,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Cancel the partition moves that have not started
    Cancel(Common),
    /// Back up all groups to the store in the nodes' --backup-to; see `corewheel restore --cluster`
    Backup(Common),
    /// Enable the new release's features after every node was upgraded. Until then, nodes can be
    /// rolled back
    FinalizeUpgrade(upgrade::UpgradeOptions),
    /// Restart one node as the only member, after a majority was permanently lost. On a waiting
    /// node, replace its lost group
    ForceRecover {
        /// The node's ID. Without it, nothing changes and the command lists what may be lost
        #[arg(long, value_name = "ID")]
        confirm: Option<String>,
        /// Continue revisions, fencing tokens and job IDs above any issued before. This is the
        /// default
        #[arg(long)]
        raise_counters: bool,
        /// Continue them from this node's. Fencing tokens repeat, and watchers can miss changes
        #[arg(long, conflicts_with = "raise_counters")]
        keep_counters: bool,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Args)]
struct OnMember {
    /// The node's ID, peer address or client address
    member: String,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
#[command(disable_help_flag = true)]
struct Common {
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
    #[command(flatten)]
    target: TargetOptions,
}

/// Formats a reply, and says whether it means success.
type Render = fn(&Value) -> (String, bool);

/// Runs the command and returns its exit status.
pub fn run(options: ClusterOptions) -> ExitCode {
    ended(match options.action {
        Action::Status(common) => common.status(),
        Action::History(common) => common.run("HISTORY", None, history),
        Action::TransferLeader {
            member,
            force,
            common,
        } => {
            let arguments = member.into_iter().chain(force.then(|| "FORCE".to_owned()));
            common.run("TRANSFER-LEADER", arguments, |reply| {
                changed(reply, "is now the leader")
            })
        }
        Action::ResetClock(common) => common.run("RESET-CLOCK", None, |reply| {
            changed(reply, "now leads by its system clock")
        }),
        Action::Promote(OnMember { member, common }) => {
            common.run("PROMOTE", Some(member), |reply| {
                changed(reply, "is now a voter")
            })
        }
        Action::Remove(OnMember { member, common }) => {
            common.run("REMOVE", Some(member), |reply| {
                changed(reply, "was removed")
            })
        }
        Action::Verify(common) => common.run("VERIFY", None, digests),
        Action::Groups(common) => common.run("GROUPS", None, sharding::groups),
        Action::Rebalance(plan) => plan.run(&["REBALANCE"]),
        Action::Drain { group, plan } => plan.run(&["DRAIN", &group]),
        Action::Cancel(common) => common.run("CANCEL", None, sharding::cancelled),
        Action::Backup(common) => common.run("BACKUP", None, sharding::backup),
        Action::FinalizeUpgrade(options) => options.run(),
        Action::ForceRecover {
            confirm,
            raise_counters,
            keep_counters,
            common,
        } => {
            let counters = raise_counters
                .then_some("RAISE-COUNTERS")
                .or(keep_counters.then_some("KEEP-COUNTERS"));
            common.run(
                "FORCE-RECOVER",
                confirm.into_iter().chain(counters.map(str::to_owned)),
                recovery,
            )
        }
    })
}

impl Common {
    fn run(
        &self,
        subcommand: &str,
        arguments: impl IntoIterator<Item = String>,
        render: Render,
    ) -> Result<u8, ToolError> {
        let arguments = Vec::from_iter(arguments);
        let args: Vec<&str> = [subcommand]
            .into_iter()
            .chain(arguments.iter().map(String::as_str))
            .collect();
        Ok(if self.print(&self.server()?.ask(&args)?, render) {
            0
        } else {
            EXIT_FAILED
        })
    }

    fn status(&self) -> Result<u8, ToolError> {
        let server = self.server()?;
        let mut report = server.ask(&["STATUS"])?;
        // Unlike the status, `INFO` needs every core to answer, and a permission of its own.
        match server.configuration_problems() {
            Ok(problems) => {
                if let Some(fields) = report.as_object_mut() {
                    fields.insert("configuration_problems".to_owned(), json!(problems));
                }
            }
            Err(error) => {
                eprintln!("corewheel: settings and certificates were not checked: {error}")
            }
        }
        Ok(if self.print(&report, status) {
            0
        } else {
            EXIT_FAILED
        })
    }

    fn server(&self) -> Result<Server, ToolError> {
        let (endpoint, login) = self.target.resolve()?;
        Ok(Server { endpoint, login })
    }

    /// Returns whether the report means success.
    fn print(&self, report: &Value, render: Render) -> bool {
        let (text, is_success) = render(report);
        match self.output {
            Output::Text => print!("{}", reply::harmless(&text)),
            Output::Json => println!("{report:#}"),
        }
        is_success
    }
}

struct Server {
    endpoint: Endpoint,
    login: Login,
}

impl Server {
    fn configuration_problems(&self) -> Result<Vec<Problem>, ToolError> {
        let mut link = Link::connect(
            &self.endpoint,
            &self.login,
            "corewheel-cluster",
            WaitPolicy::short(),
        )?;
        let text = reply::text(&link.ask("INFO server replication")?).unwrap_or_default();
        Ok(configuration_problems(&Info::parse(&text)))
    }

    /// Runs a `REPLICASET` subcommand on a new connection.
    fn ask(&self, args: &[&str]) -> Result<Value, ToolError> {
        let Server { endpoint, login } = self;
        let wait_policy = match args[0] {
            "STATUS" | "HISTORY" => WaitPolicy::short(),
            "BACKUP" => WaitPolicy::default(),
            _ => WaitPolicy {
                timeout: Some(CHANGE_TIMEOUT),
                ..WaitPolicy::default()
            },
        };
        let reply = Link::connect(endpoint, login, "corewheel-cluster", wait_policy)?
            .call(&[&["REPLICASET"], args].concat())?;
        let reply = reply::text(&reply::checked(reply)?).unwrap_or_default();
        match args[0] {
            "TRANSFER-LEADER" | "PROMOTE" | "REMOVE" | "RESET-CLOCK" => {
                Ok(json!({ "member": reply }))
            }
            _ => serde_json::from_str(&reply).map_err(|error| {
                ToolError::Refused(format!("invalid reply from {endpoint}: {error}"))
            }),
        }
    }
}

/// What a member of an asynchronous group holds.
fn describe_copy(member: &Value) -> String {
    let copy = &member["copy"];
    match copy["lag_bytes"].as_u64() {
        _ if member["witness"] == true => "witness".to_owned(),
        Some(bytes) if bytes > 0 => format!("{} ({bytes} bytes behind)", cell(&copy["state"])),
        _ => cell(&copy["state"]),
    }
}

fn status(report: &Value) -> (String, bool) {
    let members = items(&report["members"]);
    let [name, id, role, term, index] =
        ["cluster_name", "id", "role", "term", "commit_index"].map(|field| cell(&report[field]));
    let mut text = format!(
        "Replica set {name}: term {term}, commit index {index}. This node is {id} ({role}).\n\n"
    );
    let is_async = report["replication"] == "async";
    let row = |member: &Value| {
        let [id, role, health, peer, client, priority, tags] = [
            "id",
            "role",
            "health",
            "peer_address",
            "client_address",
            "priority",
            "tags",
        ]
        .map(|field| cell(&member[field]));
        let progress = match is_async {
            true => describe_copy(member),
            false => cell(&member["lag_entries"]),
        };
        [id, role, health, peer, client, progress, priority, tags]
    };
    let progress = if is_async { "COPY" } else { "LAG" };
    text += &table(
        [
            "ID", "ROLE", "HEALTH", "PEER", "CLIENT", progress, "PRIORITY", "TAGS",
        ],
        members.iter().map(row),
    );
    text += &upgrade::notice(report);
    let is_listed = members
        .iter()
        .any(|member| member["id"] == report["id"] && member["problem"] == report["problem"]);
    let mut problems = Vec::from_iter(
        report["problem"]
            .as_str()
            .filter(|_| !is_listed)
            .map(str::to_owned),
    );
    for member in members
        .iter()
        .filter(|member| member["problem"].is_string())
    {
        problems.push(format!(
            "{}: {}",
            cell(&member["peer_address"]),
            cell(&member["problem"])
        ));
    }
    problems.extend(
        report["leader"]
            .is_null()
            .then(|| "this node knows no leader".to_owned()),
    );
    for member in members.iter().filter(|member| member["health"] != "alive") {
        let cause = member["error"].as_str().unwrap_or("no answer");
        problems.push(format!(
            "{} is {}: {cause}",
            cell(&member["peer_address"]),
            cell(&member["health"])
        ));
    }
    problems.extend(
        items(&report["configuration_problems"])
            .iter()
            .map(|problem| cell(&problem["what"])),
    );
    text += &sharding::membership(&report["sharding"]);
    problems.extend(sharding::problems(&report["sharding"]));
    text.extend(
        problems
            .iter()
            .map(|problem| format!("Problem: {problem}\n")),
    );
    (text, problems.is_empty())
}

fn history(report: &Value) -> (String, bool) {
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let row = |term: &Value| {
        let age = span(now_s.saturating_sub(term["time_ms"].as_u64().unwrap_or(0) / 1000));
        let cause = if term["transferred"] == true {
            "transfer"
        } else {
            "election"
        };
        [
            cell(&term["term"]),
            cell(&term["leader"]),
            cell(&term["peer_address"]),
            cause.to_owned(),
            format!("{age} ago"),
        ]
    };
    (
        table(
            ["TERM", "LEADER", "PEER", "CAUSE", "STARTED"],
            items(report).iter().map(row),
        ),
        true,
    )
}

fn changed(report: &Value, outcome: &str) -> (String, bool) {
    (format!("{} {outcome}.\n", cell(&report["member"])), true)
}

fn digests(report: &Value) -> (String, bool) {
    let members = items(&report["members"]);
    let is_consistent = report["consistent"] == true;
    let answers: Vec<&str> = members
        .iter()
        .filter_map(|member| member["digest"].as_str())
        .collect();
    let verdict = if is_consistent {
        "All members have the same data"
    } else if answers.len() < members.len() && answers.iter().all(|digest| *digest == answers[0]) {
        "Some members did not report a digest"
    } else {
        "The data DIFFERS"
    };
    let rows = members
        .iter()
        .map(|member| ["id", "peer_address", "keys", "digest"].map(|field| cell(&member[field])));
    (
        format!(
            "{}\n{verdict} at log index {}.\n",
            table(["ID", "PEER", "KEYS", "DIGEST"], rows),
            report["index"]
        ),
        is_consistent,
    )
}

fn recovery(report: &Value) -> (String, bool) {
    let id = cell(&report["id"]);
    let is_started = report["started"] == true;
    let (mut text, outcome) = match report["group"].as_str() {
        Some(group) => (
            format!(
                "Forced recovery founds group {group} again, with {id} as its only member.\n\n"
            ),
            "The node is taking over.",
        ),
        None => (
            format!("Forced recovery makes {id} the only member of a new replica set.\n\n"),
            "The node is restarting.",
        ),
    };
    text.extend(
        items(&report["warnings"])
            .iter()
            .map(|warning| format!("  - {}\n", cell(warning))),
    );
    if is_started {
        text += &format!("\n{outcome}\n");
    } else {
        text += &format!("\nNothing was changed. To proceed, add --confirm {id}\n");
    }
    (text, is_started)
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Object(tags) => tags
            .iter()
            .map(|(name, value)| format!("{name}={}", cell(value)))
            .collect::<Vec<_>>()
            .join(","),
        other => other.to_string(),
    }
}

pub(crate) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows: Vec<[String; N]> = std::iter::once(headings.map(str::to_owned))
        .chain(rows)
        .collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter()
            .map(|row| row[column].len())
            .max()
            .unwrap_or(0)
            .min(255)
    });
    let line = |row: &[String; N]| {
        row.iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect::<Vec<_>>()
            .join("  ")
    };
    rows.iter()
        .map(|row| line(row).trim_end().to_owned() + "\n")
        .collect()
}
