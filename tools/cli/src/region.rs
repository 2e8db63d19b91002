//! `corewheel region`: manages active-active links through the `REGION` commands.

use crate::cluster::{cell, items, table};
use crate::coordination::failover::FailoverLink;
use crate::health::Problem;
use crate::link::WaitPolicy;
use crate::{EXIT_FAILED, Output, ToolError, ended, reply};
use clap::{Args, Subcommand};
use client::target::TargetOptions;
use serde_json::Value;
use std::process::ExitCode;
use std::time::Duration;
use wire::error::NodeError;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Each merges more than the one before it.
const STRATEGIES: [&str; 3] = ["values", "elements", "increments"];

const EXAMPLES: &str = "Examples:
  corewheel region link 10.2.0.1:7379 --namespace sessions
  corewheel region status -o json
  corewheel region unlink us-east --namespace sessions

Connect to any node, and run `link` in both clusters. They need the same peer secret or peer CA.
Exit status: 0 success, 1 refused or a link does not work, 2 usage error, 6 connection failed.";

/// Link a namespace with clusters in other regions, so that all of them accept writes.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct RegionOptions {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Exchange a namespace's keys with another cluster, or change the link to it
    Link(LinkOptions),
    /// Resume the suspended links and sinks of a data directory that was moved. After a restore,
    /// rejoin empty instead
    Resume {
        /// Confirm that the original has stopped for good, and that this data lacks none of its
        /// writes
        #[arg(long, required = true)]
        nothing_lost: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Show each link's state, lag and conflicts
    Status {
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Text)]
        output: Output,
        #[command(flatten)]
        common: Common,
    },
    /// Remove a link. The keys stay
    Unlink {
        /// The other region's name or peer address
        region: String,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Args)]
struct LinkOptions {
    /// The --peer-listen address of a node in the other cluster, or several separated by commas
    peer_address: String,
    /// Make the keys with this prefix counters that are never evicted, and that only increments can
    /// change. Repeat for more; all regions need the same
    #[arg(long, value_name = "PREFIX")]
    counter: Vec<String>,
    /// How concurrent writes of a key merge [default: as before, or the other region's, or the
    /// last one that both support]
    #[arg(long, value_parser = STRATEGIES)]
    strategy: Option<String>,
    /// What this region does with a write that depends on the old value and cannot merge, such as
    /// SET NX or LPOP. It can undo another region's write [default: refuse, or as before]
    #[arg(long, value_parser = ["refuse", "allow"])]
    lossy_writes: Option<String>,
    /// Link although this region's keys may overwrite the other's, or bring back deleted ones
    #[arg(long)]
    merge_keys: bool,
    /// Stop retaining changes for a region that has acknowledged none for this long. It then loses
    /// its unsent writes [default: a year, or as before]
    #[arg(long, value_name = "SECONDS")]
    expel_after: Option<u64>,
    /// Link a namespace that has SQL tables, versioned keys, locks, jobs or state machines, which
    /// become read-only
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
#[command(disable_help_flag = true)]
struct Common {
    /// The namespace's name or number [default: 0, or all for `status`]
    #[arg(long, conflicts_with = "db")]
    namespace: Option<String>,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs the command and returns its exit status.
pub fn run(options: RegionOptions) -> ExitCode {
    ended(match options.action {
        Action::Link(options) => link(&options),
        Action::Resume { common, .. } => resume(&common),
        Action::Status { output, common } => status(&common, output),
        Action::Unlink { region, common } => unlink(&region, &common),
    })
}

impl Common {
    /// Also returns the number of the namespace, if the user chose one.
    fn connect(&self) -> Result<(FailoverLink, Option<u32>), ToolError> {
        let (endpoint, mut login) = self.target.resolve()?;
        let policy = WaitPolicy {
            timeout: Some(TIMEOUT),
            ..WaitPolicy::default()
        };
        if let Some(name) = &self.namespace {
            let info = FailoverLink::open(endpoint.clone(), login.clone(), policy.clone())?
                .call(&[b"NAMESPACE", b"INFO", name.as_bytes()])?;
            let number = reply::field(&info, "number").and_then(reply::number);
            login.db = number
                .ok_or_else(|| ToolError::Refused(format!("invalid reply from {endpoint}")))?
                as u32;
        }
        let is_chosen = self.namespace.is_some() || login.db != 0;
        let namespace = is_chosen.then_some(login.db);
        Ok((FailoverLink::open(endpoint, login, policy)?, namespace))
    }
}

fn ask(server: &mut FailoverLink, args: &[&str]) -> Result<String, ToolError> {
    let args: Vec<&[u8]> = ["REGION"]
        .iter()
        .chain(args)
        .map(|arg| arg.as_bytes())
        .collect();
    Ok(reply::text(&server.call_within(&args, Duration::from_secs(5))?).unwrap_or_default())
}

fn ask_json(server: &mut FailoverLink, args: &[&str]) -> Result<Value, ToolError> {
    serde_json::from_str(&ask(server, args)?)
        .map_err(|error| ToolError::Refused(format!("invalid reply: {error}")))
}

fn link(options: &LinkOptions) -> Result<u8, ToolError> {
    let (mut server, namespace) = options.common.connect()?;
    let mut addresses = Vec::from_iter(options.peer_address.split(',').map(str::to_owned));
    let mut probe = |address: &String| ask_json(&mut server, &["PROBE", address]);
    let other = probe(&addresses[0]).or_else(|error| {
        addresses[1..]
            .iter()
            .find_map(|address| probe(address).ok())
            .ok_or(error)
    });
    let other = other.map_err(|error| match error {
        ToolError::Refused(why) if NodeError::parse(&why) == Some(NodeError::TimedOut) => {
            ToolError::Refused(format!("{why}; is that its --peer-listen address?"))
        }
        error => error,
    })?;
    if other["has_services"] == true && !options.force {
        let why = "this namespace has SQL tables, versioned keys, locks, jobs or state machines, \
            which cannot merge between regions";
        return Err(ToolError::Refused(format!(
            "{why}; link another namespace, or pass --force to make them read-only"
        )));
    }
    if let Some(risk) = other["copy_risk"].as_str().filter(|_| !options.merge_keys) {
        return Err(ToolError::Refused(format!(
            "{risk}; in the outdated region, first unlink and then empty the namespace, because a \
             linked region passes its deletes on. Then pass --merge-keys in the one whose keys \
             should stay"
        )));
    }
    let strategy = choose_strategy(&mut server, options, &other);
    // First, so that no counter is exchanged as an ordinary key.
    for prefix in &options.counter {
        let mut args = vec!["COUNTER", prefix];
        // An integer that no other region has cannot count twice.
        args.extend((other["has_only_copy"] == true).then_some("FORCE"));
        ask(&mut server, &args)?;
    }
    addresses.extend(items(&other["addresses"]).iter().map(cell));
    let region = cell(&other["region"]);
    let addresses = addresses.join(",");
    let seconds = options.expel_after.map(|seconds| seconds.to_string());
    let expel = seconds.iter().flat_map(|seconds| ["EXPEL", seconds]);
    let mut args = vec!["LINK", &region, &addresses];
    args.extend(expel);
    args.extend(strategy.iter().flat_map(|name| ["STRATEGY", name]));
    args.extend(options.lossy_writes.iter().flat_map(|rule| ["LOSSY", rule]));
    // A server that does not assess the risk lacks this option too.
    args.extend(other.get("copy_risk").map(|_| "MERGEKEYS"));
    ask(&mut server, &args)?;
    // The link is made, even if the user may not read its status.
    let report = ask_json(&mut server, &["STATUS"]).unwrap_or_default();
    let mut links = items(&report)
        .iter()
        .flat_map(|namespace| items(&namespace["links"]));
    if links.any(|link| link["region"] == other["region"] && link["state"] == "suspended") {
        return Err(ToolError::Refused(format!(
            "the link to region {region} stays suspended; see `corewheel region status`"
        )));
    }
    println!(
        "Linked to region {region}. Keys are exchanged while it is linked to this one too; see \
         `corewheel region status`."
    );
    // The user may lack the permission to ask.
    let sends_values = report[0]["strategy"] == "values" && report[0]["lossy_writes"] != "refuse";
    if sends_values && evicts(&mut server, namespace.unwrap_or(0)).unwrap_or(false) {
        eprintln!(
            "warning: this namespace evicts keys. HSET or INCR on an evicted key starts a new \
             value, which replaces the other regions' copies. Unless it is a cache, set its \
             eviction policy to noeviction."
        );
    }
    Ok(0)
}

/// `None` leaves the namespace's strategy as it is.
fn choose_strategy(
    server: &mut FailoverLink,
    options: &LinkOptions,
    probe: &Value,
) -> Option<String> {
    if options.strategy.is_some() {
        return options.strategy.clone();
    }
    let report = ask_json(server, &["STATUS"]).unwrap_or_default();
    if !items(&report[0]["links"]).is_empty() {
        return None;
    }
    let is_offered = |name: &&str| probe["own_strategy"] == *name || probe["strategy"] == *name;
    STRATEGIES.into_iter().find(is_offered).map(str::to_owned)
}

fn evicts(server: &mut FailoverLink, namespace: u32) -> Result<bool, ToolError> {
    let options = server.call(&[b"NAMESPACE", b"INFO", namespace.to_string().as_bytes()])?;
    let policy = reply::field(&options, "eviction")
        .and_then(reply::text)
        .unwrap_or_default();
    wire::eviction::evicts(&policy, || {
        let info = server.call(&[b"INFO", b"memory"])?;
        Ok(reply::text(&info).unwrap_or_default())
    })
}

fn unlink(region: &str, common: &Common) -> Result<u8, ToolError> {
    let (mut server, _) = common.connect()?;
    // A user who may not read the status can still unlink.
    let report = ask_json(&mut server, &["STATUS"]).unwrap_or_default();
    server.call_once(&[b"REGION", b"UNLINK", region.as_bytes()])?;
    println!(
        "Unlinked {region}. Unlink there too: it keeps its changes for this region, and would send \
         them to a new link."
    );

    let [last_link] = items(&report[0]["links"]) else {
        return Ok(0);
    };
    let is_suspended = last_link["state"] == "suspended";
    if is_suspended {
        // The server does this too, but only sees whether its own group was rolled back. The status
        // covers all groups.
        ask(&mut server, &["NOCOUNTERS"])?;
    }
    if is_suspended || last_link["state"] == "expelled" {
        eprintln!(
            "warning: this region has missed writes. Before you link it again, empty the namespace \
             with REGION NOCOUNTERS and FLUSHDB in each group."
        );
    }
    Ok(0)
}

fn resume(common: &Common) -> Result<u8, ToolError> {
    let (mut server, _) = common.connect()?;
    ask(&mut server, &["RESUME", "NOTHING-LOST"])?;
    // The command has succeeded, even if the user may not read the status.
    let report = ask_json(&mut server, &["STATUS"]).unwrap_or_default();
    if is_suspended(&report) {
        return Err(ToolError::Refused(
            "writes were lost, so a link or sink stays suspended; see `corewheel region status`"
                .into(),
        ));
    }
    println!(
        "Resumed the namespace's links and sinks. If one finds that writes were lost when it \
         reconnects, it is suspended again; check `corewheel region status` in a few seconds."
    );
    Ok(0)
}

fn is_suspended(report: &Value) -> bool {
    let mut links = items(report)
        .iter()
        .flat_map(|namespace| items(&namespace["links"]));
    let mut sinks = items(report)
        .iter()
        .flat_map(|namespace| items(&namespace["sinks"]));
    links.any(|link| link["state"] == "suspended") || sinks.any(|sink| sink["error"].is_string())
}

fn status(common: &Common, output: Output) -> Result<u8, ToolError> {
    let (mut server, namespace) = common.connect()?;
    let report = ask_json(
        &mut server,
        if namespace.is_some() {
            &["STATUS"]
        } else {
            &["STATUS", "ALL"]
        },
    )?;
    match output {
        Output::Text if items(&report).is_empty() => {
            println!("There are no links, counters or sinks.")
        }
        Output::Text => print!(
            "{}",
            reply::harmless(&Vec::from_iter(items(&report).iter().map(describe)).join("\n"))
        ),
        Output::Json => println!("{report:#}"),
    }
    let is_healthy = link_problems(&report).is_empty() && !is_suspended(&report);
    Ok(if is_healthy { 0 } else { EXIT_FAILED })
}

/// The links in a reply to `REGION STATUS` that exchange no changes.
pub(crate) fn link_problems(report: &Value) -> Vec<Problem> {
    let mut problems = Vec::new();
    for namespace in items(report) {
        for link in items(&namespace["links"]) {
            let state = cell(&link["state"]);
            if matches!(&*state, "down" | "expelled" | "suspended") {
                let what = format!(
                    "the link of namespace {} to region {} is {state}",
                    cell(&namespace["namespace"]),
                    cell(&link["region"])
                );
                problems.push(Problem {
                    what: reply::harmless(&what),
                    fix: "`corewheel region status` shows the cause".into(),
                });
            }
        }
    }
    problems
}

fn describe(namespace: &Value) -> String {
    let [counters, links, sinks] =
        ["counters", "links", "sinks"].map(|list| items(&namespace[list]));
    let region = namespace["region"]
        .as_str()
        .map(|region| format!(" in region {region}"))
        .unwrap_or_default();
    let mut text = format!("Namespace {}{region}\n", cell(&namespace["namespace"]));
    if let Some(strategy) = namespace["strategy"].as_str() {
        text += &format!("Strategy: {strategy}\n");
    }
    if let Some(rule) = namespace["lossy_writes"].as_str() {
        text += &format!("Lossy writes: {rule}\n");
    }
    if !counters.is_empty() {
        text += &format!(
            "Counters: {}\n",
            Vec::from_iter(counters.iter().map(Value::to_string)).join(", ")
        );
    }
    if !links.is_empty() {
        let row = |link: &Value| {
            [
                "region",
                "state",
                "lag_ms",
                "pending",
                "sent",
                "received",
                "conflicts",
            ]
            .map(|field| cell(&link[field]))
        };
        text += &table(
            [
                "REGION",
                "STATE",
                "LAG MS",
                "PENDING",
                "SENT",
                "RECEIVED",
                "CONFLICTS",
            ],
            links.iter().map(row),
        );
    }
    if !sinks.is_empty() {
        let row = |sink: &Value| {
            ["name", "prefix", "lag_ms", "pending", "copying_partitions"]
                .map(|field| cell(&sink[field]))
        };
        text += &table(
            ["SINK", "PREFIX", "LAG MS", "PENDING", "PARTITIONS TO COPY"],
            sinks.iter().map(row),
        );
    }
    for link in links {
        text.extend(
            link["error"]
                .as_str()
                .map(|problem| format!("Problem with {}: {problem}\n", cell(&link["region"]))),
        );
    }
    for sink in sinks {
        text.extend(
            sink["error"]
                .as_str()
                .map(|problem| format!("Sink {} is suspended: {problem}\n", cell(&sink["name"]))),
        );
    }
    text
}
