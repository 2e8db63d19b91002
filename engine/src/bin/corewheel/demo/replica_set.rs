//! `corewheel demo --nodes N`: a replica set of child processes in a temporary directory. A node that exits is restarted.

use super::{Client, DemoOptions};
use engine::persistence::data_dir::create_private_dir;
use gateway::config::Protocol;
use netio::signals::{Signal, Signals};
use std::error::Error;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Dropping it stops the nodes and deletes their data.
struct Demo {
    dir: PathBuf,
    nodes: Vec<Node>,
}

struct Node {
    port: u16,
    http_port: u16,
    /// The other listeners, for display.
    listeners: String,
    command: Command,
    process: Option<Child>,
    last_running: Instant,
}

pub(super) fn run(options: &DemoOptions, signals: Signals) -> Result<(), Box<dyn Error>> {
    let stop = thread::spawn(move || while !matches!(signals.wait(), Ok(Signal::Stop(_)) | Err(_)) {});
    let mut demo = Demo::start(options)?;
    let started = Instant::now();
    while !stop.is_finished() && demo.leader().is_none_or(|(_, mut client)| client.fill(options.keys).is_err()) {
        if demo.nodes.iter_mut().any(|node| !node.is_running()) || started.elapsed() > super::TIMEOUT {
            return Err(format!("the replica set did not start:\n{}", fs::read_to_string(demo.dir.join("log"))?).into());
        }
        thread::sleep(POLL_INTERVAL);
    }
    demo.print_hints(options.keys);
    let (mut leader, mut announced) = (None::<(u16, Client)>, 0);
    while !stop.is_finished() {
        demo.restart_nodes()?;
        if !leader.as_mut().is_some_and(|(_, client)| is_leader(client) && options.rate > 0 && client.beat(options.rate).is_ok()) {
            thread::sleep(POLL_INTERVAL);
            leader = demo.leader();
        }
        if let Some((port, _)) = &leader
            && std::mem::replace(&mut announced, *port) != *port
        {
            println!("The leader is on port {port}.");
        }
    }
    Ok(())
}

impl Demo {
    fn start(options: &DemoOptions) -> io::Result<Demo> {
        let dir = std::env::temp_dir().join(format!("corewheel-demo-{:016x}", RandomState::new().hash_one(0)));
        create_private_dir(&dir)?;
        let mut demo = Demo { dir, nodes: Vec::new() };
        let log = File::options().create(true).append(true).open(demo.dir.join("log"))?;
        let mut reserved = Vec::new();
        let mut reserve = |port: u16| {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
            reserved.push(listener.map_err(|error| io::Error::other(format!("cannot listen on port {port}: {error}")))?);
            reserved[reserved.len() - 1].local_addr().map(|address| address.port())
        };
        let peers = (0..options.nodes).map(|_| Ok(format!("127.0.0.1:{}", reserve(0)?))).collect::<io::Result<Vec<_>>>()?;
        for ((index, peer), cpu) in (0..).zip(&peers).zip(netio::placement::allowed_cpus()?.iter().cycle()) {
            let (port, http_port) = (reserve(if options.port == 0 { 0 } else { options.port.saturating_add(index) })?, reserve(0)?);
            let mut flags = format!("server --exit-with-parent --bind 127.0.0.1 --cores {cpu} --port {port} --http-port {http_port}");
            flags += &format!(" --cluster-port-first {} --peer-listen {peer} --peers {}", reserve(0)?, peers.join(","));
            let mut listeners = String::new();
            let sql = crate::sql_process::path().is_file().then_some("sql");
            for name in ["grpc"].into_iter().chain(sql).chain(Protocol::ALL.iter().map(|protocol| protocol.name())) {
                let port = reserve(0)?;
                flags += &format!(" --{name}-port {port}");
                listeners += &format!("  {name} {port}");
            }
            let mut command = Command::new(std::env::current_exe()?);
            command.args(flags.split(' ')).arg("--dir").arg(demo.dir.join(port.to_string()));
            command.arg("--backup-to").arg(demo.dir.join("backups"));
            command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.try_clone()?);
            demo.nodes.push(Node { port, http_port, listeners, command, process: None, last_running: Instant::now() });
        }
        drop(reserved);
        for node in &mut demo.nodes {
            node.process = Some(node.command.spawn()?);
        }
        Ok(demo)
    }

    fn leader(&self) -> Option<(u16, Client)> {
        self.nodes.iter().find_map(|node| {
            let mut client = Client::connect(node.port).ok()?;
            is_leader(&mut client).then_some((node.port, client))
        })
    }

    fn restart_nodes(&mut self) -> io::Result<()> {
        for node in &mut self.nodes {
            if !node.is_running() {
                if node.last_running.elapsed() < RESTART_DELAY {
                    continue;
                }
                let pid = node.process.insert(node.command.spawn()?).id();
                println!("Restarted the node on port {} with pid {pid}.", node.port);
            }
            node.last_running = Instant::now();
        }
        Ok(())
    }

    fn print_hints(&self, keys: u64) {
        println!("A replica set of {} nodes is running in {}:\n", self.nodes.len(), self.dir.display());
        for Node { port, http_port, listeners, process, .. } in &self.nodes {
            println!("  port {port}  http://127.0.0.1:{http_port}{listeners}  pid {}", process.as_ref().map_or(0, Child::id));
        }
        let Node { port, http_port, .. } = &self.nodes[0];
        // The sample load runs on the leader, so its console has the most to show.
        let leader = self.leader().and_then(|(port, _)| self.nodes.iter().find(|node| node.port == port));
        let console_port = leader.map_or(*http_port, |node| node.http_port);
        println!(
            "
Console: http://127.0.0.1:{console_port}/console/

Loaded {keys} sample keys. Try these in another terminal:

  corewheel cluster status -p {port}
  corewheel cluster transfer-leader -p {port}
  corewheel cluster verify -p {port}
  curl http://127.0.0.1:{http_port}/v1/keys/user:0:name

Kill the leader's pid to see a failover; the node restarts after {RESTART_DELAY:?}.
Press Ctrl-C to stop. No data is saved.
"
        );
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        for process in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
            let _ = process.kill().and_then(|()| process.wait());
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            tracing::warn!(%error, "cannot delete {}", self.dir.display());
        }
    }
}

impl Node {
    fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| matches!(process.try_wait(), Ok(None)))
    }
}

fn is_leader(client: &mut Client) -> bool {
    client.connection.call(&["ROLE"]).is_ok_and(|role| role.parts().first().is_some_and(|name| name.text() == "master"))
}
