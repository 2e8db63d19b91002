//! `corewheel bench machines`: a closed-loop state machine workload over RCP, which runs unchanged
//! against rstmdb.

use crate::quantity::{self, count_text, micros_text};
use crate::target::Endpoint;
use clap::{ArgAction, Args, ValueEnum};
use client::rcp::Connection;
use client::{Connector, TlsOptions};
use hdrhistogram::Histogram;
use serde::de::IgnoredAny;
use serde_json::{Value as Json, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const MACHINE: &str = "corewheel-bench";
const TIMEOUT: Duration = Duration::from_secs(120);
/// Instances per batch of creates and per list page.
const GROUP: u64 = 100;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Args, Clone, Debug)]
pub(crate) struct Machines {
    /// Server hostname
    #[arg(long, short = 'h', default_value = "127.0.0.1")]
    host: String,
    /// RCP port
    #[arg(long, short, default_value_t = 7401)]
    port: u16,
    /// File whose first line is the bearer token
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Allow a target outside the loopback and private address ranges
    #[arg(long)]
    i_own_target: bool,
    /// Number of instances of the machine corewheel-bench. Missing ones are created first, and all
    /// are left on the server
    #[arg(long, value_name = "COUNT", default_value = "10k", value_parser = quantity::count)]
    instances: u64,
    /// Connections, each with one request in flight
    #[arg(
        long,
        short,
        value_name = "COUNT",
        default_value_t = 32,
        value_parser = clap::value_parser!(u64).range(1..=1000)
    )]
    connections: u64,
    /// How long to measure
    #[arg(
        long,
        short,
        value_name = "TIME",
        default_value = "10s",
        value_parser = quantity::duration
    )]
    duration: Duration,
    /// The request to measure
    #[arg(long, value_enum, default_value_t = Operation::Event)]
    operation: Operation,
    /// Also write the result to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsOptions,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Operation {
    /// Apply a guarded event with a payload to a random instance
    Event,
    /// Read a random instance
    Get,
    /// List 100 instances from a random position
    List,
}

impl Machines {
    /// Any failed request ends the run, so errors are never counted as throughput.
    pub(crate) fn run(&self) -> Result<()> {
        if self.instances == 0 {
            return Err("--instances must be at least 1".into());
        }
        let mut connections = self.connect()?;
        let transition =
            |from, to| json!({"from": from, "event": "TOGGLE", "to": to, "guard": "ctx.total > 0"});
        let transitions = [transition("open", "held"), transition("held", "open")];
        let definition =
            json!({"states": ["open", "held"], "initial": "open", "transitions": transitions});
        connections[0].call::<IgnoredAny>(
            "PUT_MACHINE",
            &json!({"machine": MACHINE, "version": 1, "definition": definition}),
        )?;
        on_each(&mut connections, |index, connection| {
            self.fill(index, connection)
        })?;
        let start = Instant::now();
        let latencies: Histogram<u64> = on_each(&mut connections, |index, connection| {
            self.measure(index, connection, start)
        })?
        .into_iter()
        .sum();
        let requests = latencies.len();
        let rate = latencies.len() as f64 / start.elapsed().as_secs_f64();
        let [p50, p99] = [0.5, 0.99].map(|quantile| latencies.value_at_quantile(quantile) as f64);
        println!(
            "{requests} requests, {} per second, p50 {}, p99 {} (closed loop)",
            count_text(rate),
            micros_text(p50),
            micros_text(p99)
        );
        if let Some(path) = &self.json {
            let report =
                json!({"requests": requests, "per_second": rate, "p50_us": p50, "p99_us": p99});
            std::fs::write(path, report.to_string())
                .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        }
        Ok(())
    }

    fn connect(&self) -> Result<Vec<Connection>> {
        Endpoint::resolve(&self.host, self.port)?.check_private(self.i_own_target)?;
        let endpoint = client::Endpoint::Tcp {
            host: self.host.clone(),
            port: self.port,
        };
        let tls = self.tls.resolve(false)?;
        let token = self
            .token_file
            .as_deref()
            .map(decoding::read)
            .transpose()
            .map_err(|error| format!("--token-file: {error}"))?;
        let open = || {
            Connection::open(
                Connector::new(TIMEOUT, tls.as_ref()).connect(&endpoint)?,
                token.as_deref().and_then(client::password_in),
            )
        };
        (0..self.connections)
            .map(|_| {
                open().map_err(|error| format!("cannot connect to {endpoint}: {error}").into())
            })
            .collect()
    }

    fn fill(&self, index: u64, connection: &mut Connection) -> Result<()> {
        let create = |number| {
            let context =
                json!({"customer": format!("customer-{number}"), "total": 100, "step": 0});
            json!({
                "op": "CREATE_INSTANCE",
                "params": {
                    "machine": MACHINE,
                    "version": 1,
                    "instance_id": id(number),
                    "initial_ctx": context
                }
            })
        };
        for first in (index * GROUP..self.instances).step_by((self.connections * GROUP) as usize) {
            let end = self.instances.min(first + GROUP);
            // A batch runs in order, so an earlier run that created its last instance created them
            // all.
            if connection
                .call::<IgnoredAny>("GET_INSTANCE", &json!({"instance_id": id(end - 1)}))
                .is_ok()
            {
                continue;
            }
            let reply: Json = connection.call(
                "BATCH",
                &json!({"mode": "best_effort", "ops": (first..end).map(create).collect::<Json>()}),
            )?;
            let mut errors = reply["results"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|result| &result["error"]);
            if let Some(error) =
                errors.find(|error| !error.is_null() && error["code"] != "INSTANCE_EXISTS")
            {
                return Err(format!("cannot create an instance: {}", error["message"]).into());
            }
        }
        Ok(())
    }

    fn measure(
        &self,
        index: u64,
        connection: &mut Connection,
        start: Instant,
    ) -> Result<Histogram<u64>> {
        let mut latencies = Histogram::new(3)?;
        while start.elapsed() < self.duration {
            let step = latencies.len() * self.connections + index;
            // Fibonacci hashing spreads consecutive steps over all instances.
            let random = step.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 24;
            let instance = id(random % self.instances);
            let (op, params) = match self.operation {
                Operation::Event => (
                    "APPLY_EVENT",
                    json!({"instance_id": instance, "event": "TOGGLE", "payload": {"step": step}}),
                ),
                Operation::Get => ("GET_INSTANCE", json!({"instance_id": instance})),
                Operation::List => {
                    let offset = random % (self.instances.saturating_sub(GROUP) + 1);
                    (
                        "LIST_INSTANCES",
                        json!({"machine": MACHINE, "offset": offset, "limit": GROUP}),
                    )
                }
            };
            let sent = Instant::now();
            connection.call::<IgnoredAny>(op, &params)?;
            latencies.record(sent.elapsed().as_micros() as u64)?;
        }
        Ok(latencies)
    }
}

fn id(number: u64) -> String {
    format!("{MACHINE}-{number:09}")
}

/// Runs `work` on one thread per connection.
fn on_each<T: Send>(
    connections: &mut [Connection],
    work: impl Fn(u64, &mut Connection) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..)
            .zip(connections)
            .map(|(index, connection)| scope.spawn(move || work(index, connection)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a load thread panicked"))
            .collect()
    })
}
