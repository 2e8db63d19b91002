//! `corewheel demo`: an in-memory server on free ports, with sample data and a light background
//! load.

mod groups;
mod jobs;
mod orders;
mod replica_set;
mod samples;

use crate::gateway_process::{GatewayProcess, banner};
use crate::{EXIT_FAILED, EXIT_USAGE, complain, handle_signals, start};
use clap::Args;
use client::{Connection, Connector, Error};
use config::args::ServerOptions;
use config::gateway_socket::GatewayPort;
use gateway::{Bound, Protocol};
use netio::signals::Signals;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use wire::put_request;

const BEAT_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Flags of `corewheel demo`.
#[derive(Args)]
pub(crate) struct DemoOptions {
    /// TCP port; 0 picks a free one.
    #[arg(long, default_value_t = 0, value_name = "PORT")]
    port: u16,

    /// Run a replica set of this many nodes, in a temporary directory.
    #[arg(
        long,
        default_value_t = 1,
        value_name = "COUNT",
        value_parser = clap::value_parser!(u16).range(1..=9)
    )]
    nodes: u16,

    /// Run a sharded cluster of this many groups, each with --nodes nodes.
    #[arg(
        long,
        default_value_t = 1,
        value_name = "COUNT",
        value_parser = clap::value_parser!(u16).range(1..=8)
    )]
    groups: u16,

    /// With async, the groups keep values in memory only. The last of three or more nodes is then a
    /// witness.
    #[arg(long, default_value = "sync", value_name = "MODE", value_parser = ["sync", "async"])]
    replication: String,

    /// Number of sample keys.
    #[arg(
        long,
        default_value_t = 10_000,
        value_name = "COUNT",
        value_parser = clap::value_parser!(u64).range(1..=10_000_000)
    )]
    keys: u64,

    /// Background load in requests per second; 0 disables it.
    #[arg(
        long,
        default_value_t = 200,
        value_name = "RATE",
        value_parser = clap::value_parser!(u32).range(0..=10_000)
    )]
    rate: u32,
}

impl DemoOptions {
    fn is_async(&self) -> bool {
        self.replication == "async"
    }
}

/// Runs the demonstration until stopped.
pub(crate) fn run(options: DemoOptions) -> ExitCode {
    let signals = match Signals::block() {
        Ok(signals) => signals,
        Err(error) => return complain(EXIT_FAILED, &format!("cannot block signals: {error}")),
    };
    if options.nodes > 1 || options.groups > 1 || options.is_async() {
        return replica_set::run(&options, signals).map_or_else(
            |error| complain(EXIT_FAILED, &error),
            |()| ExitCode::SUCCESS,
        );
    }
    let server_options = ServerOptions {
        port: Some(options.port),
        http_port: Some(GatewayPort::At(0)),
        grpc_port: Some(GatewayPort::Off),
        durability: Some("none".to_owned()),
        etcd_port: Some(GatewayPort::At(0)),
        rcp_port: Some(GatewayPort::At(0)),
        sql_port: crate::sql_process::path()
            .is_file()
            .then_some(GatewayPort::At(0)),
        ..ServerOptions::default()
    };
    let config = match server_options.into_config() {
        Ok(config) => config,
        Err(unusable) => return complain(EXIT_USAGE, &unusable),
    };
    let gateway = config.gateway.clone();
    let server = match start(config) {
        Ok(server) => server,
        Err(failure) => return complain(EXIT_FAILED, &failure),
    };
    if let Err(error) =
        engine::memory::capacity_forecast::start(server.shared.clone(), &server.settings)
    {
        tracing::warn!(%error, "cannot start the capacity forecast thread");
    }
    crate::import_expiry::watch(&server);
    let port = server.settings.port;
    let mut client = match Client::connect(port)
        .and_then(|mut client| client.fill(options.keys).map(|()| client))
    {
        Ok(client) => client,
        Err(error) => {
            server.shared.stop();
            let _ = server.join();
            return complain(
                EXIT_FAILED,
                &format!("cannot load the sample data: {error}"),
            );
        }
    };
    let gateway = gateway
        .as_ref()
        .zip(server.settings.door.as_ref())
        .and_then(|(config, socket)| {
            GatewayProcess::begin(config, socket, &server.settings, |_| None, false)
                .inspect_err(|error| tracing::warn!(%error, "cannot start the HTTP gateway"))
                .ok()
        });
    let (gateway, listening) = gateway.unzip();
    let bound = listening.flatten().unwrap_or_default();
    bound
        .standard
        .http
        .iter()
        .take(1)
        .for_each(|http| samples::load_tables(http.port()));
    println!(
        "{}{}",
        banner(&server, &bound),
        hints(port, &bound, options.keys)
    );
    handle_signals(&server, signals, None);
    let shared = Arc::clone(&server.shared);
    let load = thread::spawn(move || {
        // The loop also ends when the server stops and closes the connection.
        while options.rate > 0
            && !shared.is_stopping()
            && client.beat(options.rate, |_| true).is_ok()
        {
            thread::sleep(BEAT_INTERVAL);
        }
    });
    let ended = server.join();
    let _ = load.join();
    if let Some(gateway) = gateway {
        gateway.end();
    }
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => complain(EXIT_FAILED, &failure),
    }
}

fn hints(port: u16, bound: &Bound, keys: u64) -> String {
    let console = bound
        .standard
        .http
        .first()
        .map(|http| format!("Console: http://{http}/console/\n\n"))
        .unwrap_or_default();
    let http = bound.standard.http.first();
    let etcd = bound
        .optional
        .get(&Protocol::Etcd)
        .and_then(|addresses| addresses.first());
    let etcdctl = etcd
        .map(|etcd| format!("  etcdctl --endpoints {etcd} put /config/mode fast\n"))
        .unwrap_or_default();
    let psql = bound
        .sql
        .first()
        .map(|sql| format!("  psql postgresql://default@{sql}/postgres\n"))
        .unwrap_or_default();
    let curl = http
        .map(|http| {
            format!("  curl http://{http}/v1/keys/user:0:name\n  curl http://{http}/metrics\n")
        })
        .unwrap_or_default();
    format!(
        "
{console}Loaded {keys} sample keys. Try these in another terminal:

  corewheel cli -p {port} GET user:0:name
  corewheel cli -p {port} --scan --pattern 'counter:*'
  corewheel cli -p {port} KV.RANGE /config/ PREFIX
  corewheel machine history -p {port} order-1
  corewheel job queues -p {port}
  corewheel status -p {port}
  corewheel top -p {port}
  corewheel bench -p {port} --rate 10k --duration 5s
  redis-cli -p {port} MONITOR
{curl}{etcdctl}{psql}
Press Ctrl-C to stop. No data is saved."
    )
}

/// Writes the sample data and generates the load, as an ordinary client.
struct Client {
    connection: Connection,
    beats: u64,
    /// False for an asynchronous group, which refuses locks, versioned keys and jobs.
    has_services: bool,
}

impl Client {
    fn connect(port: u16) -> Result<Client, Error> {
        let stream = Connector::new(TIMEOUT, None)
            .connect_address(SocketAddr::from(([127, 0, 0, 1], port)))?;
        Ok(Client {
            connection: Connection::new(stream),
            beats: 0,
            has_services: true,
        })
    }

    /// Loads the sample data: users, expiring sessions, counters and more.
    fn fill(&mut self, keys: u64) -> Result<(), Error> {
        const NAMES: [&str; 8] = [
            "Ada", "Grace", "Edsger", "Barbara", "Tony", "Leslie", "Nancy", "Butler",
        ];
        let number = |index: u64| index.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40;
        for first in (0..keys).step_by(500) {
            let mut batch = Vec::new();
            let last = (first + 500).min(keys);
            for index in first..last {
                let id = index / 3;
                match index % 3 {
                    0 => request(
                        &mut batch,
                        &[
                            "SET",
                            &format!("user:{id}:name"),
                            NAMES[(number(id) % 8) as usize],
                        ],
                    ),
                    1 => request(
                        &mut batch,
                        &[
                            "SET",
                            &format!("session:{id}"),
                            &format!("{:06x}", number(id)),
                            "EX",
                            &(600 + number(id) % 3600).to_string(),
                        ],
                    ),
                    _ => request(
                        &mut batch,
                        &[
                            "SET",
                            &format!("counter:{id}"),
                            &(number(id) % 1000).to_string(),
                        ],
                    ),
                }
            }
            self.exchange(&batch, (last - first) as usize)?;
        }
        samples::load(self)?;
        if self.has_services {
            self.place_orders()?;
            self.add_jobs()?;
        }
        Ok(())
    }

    /// One [`BEAT_INTERVAL`] of load, without the keys and stores whose names `is_served` rejects.
    fn beat(&mut self, rate: u32, is_served: impl Fn(&str) -> bool) -> Result<(), Error> {
        let mut batch = Vec::new();
        let mut count = 0;
        for _ in 0..(rate / 10).max(1) {
            self.beats += 1;
            let id = (self.beats.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 33) % 1000;
            let line = match self.beats % 4 {
                0 if self.has_services && self.beats.is_multiple_of(400) => {
                    "KV.INCR /stats/batches".to_owned()
                }
                0 => format!("INCR counter:{id}"),
                1 => format!("SET session:{id} seen EX 900"),
                2 if id < 500 => format!("HGETALL product:{}", 1001 + id / 220),
                _ => format!("GET user:{id}:name"),
            };
            let args: Vec<&str> = line.split(' ').collect();
            if is_served(if args[0] == "KV.INCR" { "kv" } else { args[1] }) {
                request(&mut batch, &args);
                count += 1;
            }
        }
        self.exchange(&batch, count)
    }

    /// Sends a pipeline and waits for its replies.
    fn exchange(&mut self, requests: &[u8], replies: usize) -> Result<(), Error> {
        self.connection.send_raw(requests)?;
        (0..replies).try_for_each(|_| self.connection.reply().map(drop))
    }
}

fn request(batch: &mut Vec<u8>, args: &[&str]) {
    put_request(
        batch,
        &args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>(),
    );
}
