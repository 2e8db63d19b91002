//! `corewheel demo --nodes N --groups N`: replica sets of child processes in a temporary directory.
//! A node that exits is restarted.

use super::{BEAT_INTERVAL, Client, DemoOptions};
use gateway::config::Protocol;
use netio::signals::{Signal, Signals};
use persistence::data_dir::create_private_dir;
use std::error::Error;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{io, thread};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Dropping it stops the nodes and deletes their data.
struct Demo {
    dir: PathBuf,
    groups: u16,
    is_async: bool,
    nodes: Vec<Node>,
}

struct Node {
    group: u16,
    port: u16,
    http_port: u16,
    /// The other listeners, for display.
    listeners: String,
    command: Command,
    process: Option<Child>,
    last_running: Instant,
}

pub(super) fn run(options: &DemoOptions, signals: Signals) -> Result<(), Box<dyn Error>> {
    let stop =
        thread::spawn(move || while !matches!(signals.wait(), Ok(Signal::Stop(_)) | Err(_)) {});
    let mut demo = Demo::start(options)?;
    let first = |demo: &Demo| demo.leader(0).map(|(_, client)| client);
    demo.wait_until(|demo| {
        stop.is_finished()
            || first(demo).is_some_and(|mut client| {
                client.has_groups(options.groups) && client.fill(options.keys).is_ok()
            })
    })?;
    if options.groups > 1 {
        println!(
            "Spreading the sample data over {} groups...",
            options.groups
        );
        demo.wait_until(|demo| {
            stop.is_finished()
                || first(demo).is_some_and(|mut client| client.balance().unwrap_or(false))
        })?;
    }
    if !demo.is_async {
        super::samples::load_tables(demo.nodes[0].http_port);
    }
    demo.print_hints(options.keys);
    let mut leaders: Vec<(Option<Client>, u16)> = (0..options.groups).map(|_| (None, 0)).collect();
    while !stop.is_finished() {
        demo.restart_nodes()?;
        for (group, (leader, announced)) in (0..).zip(&mut leaders) {
            if !leader.as_mut().is_some_and(|client| {
                is_leader(client)
                    && (options.rate == 0 || client.beat_in_group(options.rate).is_ok())
            }) && let Some((port, client)) = demo.leader(group)
            {
                *leader = Some(client);
                if std::mem::replace(announced, port) != port {
                    println!("The leader{} is on port {port}.", demo.label(" of", group));
                }
            }
        }
        thread::sleep(BEAT_INTERVAL);
    }
    Ok(())
}

impl Demo {
    fn start(options: &DemoOptions) -> io::Result<Demo> {
        let dir = std::env::temp_dir().join(format!(
            "corewheel-demo-{:016x}",
            RandomState::new().hash_one(0)
        ));
        create_private_dir(&dir)?;
        let mut demo = Demo {
            dir,
            groups: options.groups,
            is_async: options.is_async(),
            nodes: Vec::new(),
        };
        let log = File::options()
            .create(true)
            .append(true)
            .open(demo.dir.join("log"))?;
        let mut reserved = Vec::new();
        let mut reserve = |port: u16| {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
            reserved.push(listener.map_err(|error| {
                io::Error::other(format!("cannot listen on port {port}: {error}"))
            })?);
            reserved[reserved.len() - 1]
                .local_addr()
                .map(|address| address.port())
        };
        let peers = (0..options.nodes * options.groups)
            .map(|_| Ok(format!("127.0.0.1:{}", reserve(0)?)))
            .collect::<io::Result<Vec<_>>>()?;
        let first_group = peers[..options.nodes.into()].join(",");
        for ((index, peer), cpu) in (0..)
            .zip(&peers)
            .zip(netio::placement::allowed_cpus()?.iter().cycle())
        {
            let port = reserve(if options.port == 0 {
                0
            } else {
                options.port.saturating_add(index)
            })?;
            let http_port = reserve(0)?;
            let group = index / options.nodes;
            let discovery = if group == 0 {
                "--peers".to_owned()
            } else {
                format!("--group {} --join", group_name(group))
            };
            let mut flags = format!(
                "server --exit-with-parent --bind 127.0.0.1 --cores {cpu} --port {port} \
                 --http-port {http_port}"
            );
            flags += &format!(
                " --cluster-port-first {} --peer-listen {peer} {discovery} {first_group}",
                reserve(0)?
            );
            let mut listeners = String::new();
            let mut protocols = vec!["grpc"];
            if demo.is_async {
                flags += " --replication async";
            } else {
                protocols.extend(crate::sql_process::path().is_file().then_some("sql"));
                protocols.extend(Protocol::ALL.iter().map(|protocol| protocol.name()));
            }
            let is_last = index % options.nodes == options.nodes - 1;
            if demo.is_async && is_last && options.nodes >= 3 {
                flags += " --witness";
                listeners += "  witness";
            }
            for name in protocols {
                let port = reserve(0)?;
                flags += &format!(" --{name}-port {port}");
                listeners += &format!("  {name} {port}");
            }
            let mut command = Command::new(std::env::current_exe()?);
            command
                .args(flags.split(' '))
                .arg("--dir")
                .arg(demo.dir.join(port.to_string()));
            command.arg("--backup-to").arg(demo.dir.join("backups"));
            command
                .process_group(0)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log.try_clone()?);
            demo.nodes.push(Node {
                group,
                port,
                http_port,
                listeners,
                command,
                process: None,
                last_running: Instant::now(),
            });
        }
        drop(reserved);
        for node in &mut demo.nodes {
            node.process = Some(node.command.spawn()?);
        }
        Ok(demo)
    }

    fn wait_until(&mut self, is_done: impl Fn(&Demo) -> bool) -> Result<(), Box<dyn Error>> {
        let started = Instant::now();
        while !is_done(self) {
            if self.nodes.iter_mut().any(|node| !node.is_running())
                || started.elapsed() > super::TIMEOUT * self.groups.into()
            {
                return Err(format!(
                    "the replica set did not start:\n{}",
                    fs::read_to_string(self.dir.join("log"))?
                )
                .into());
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Names a group if there are several.
    fn label(&self, prefix: &str, group: u16) -> String {
        if self.groups > 1 {
            format!("{prefix} group {}", group_name(group))
        } else {
            String::new()
        }
    }

    fn leader(&self, group: u16) -> Option<(u16, Client)> {
        self.nodes
            .iter()
            .filter(|node| node.group == group)
            .find_map(|node| {
                let mut client = Client::connect(node.port).ok()?;
                client.has_services = !self.is_async;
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
        let kind = if self.groups > 1 {
            "sharded cluster"
        } else {
            "replica set"
        };
        println!(
            "A {kind} of {} nodes is running in {}:\n",
            self.nodes.len(),
            self.dir.display()
        );
        for Node {
            group,
            port,
            http_port,
            listeners,
            process,
            ..
        } in &self.nodes
        {
            let group = self.label(" ", *group);
            let pid = process.as_ref().map_or(0, Child::id);
            println!("  port {port}  http://127.0.0.1:{http_port}{listeners}{group}  pid {pid}");
        }
        let Node {
            port, http_port, ..
        } = &self.nodes[0];
        let commands: &[&str] = match self.groups {
            1 => &[
                "cluster status",
                "cluster transfer-leader",
                "cluster verify",
            ],
            _ => &[
                "cluster groups",
                "cluster drain g1 --dry-run",
                "cluster backup",
                "cli -c",
            ],
        };
        let commands = commands
            .iter()
            .filter(|command| !(self.is_async && **command == "cluster backup"))
            .map(|command| format!("  corewheel {command} -p {port}"))
            .collect::<Vec<_>>()
            .join("\n");
        println!(
            "
Console: http://127.0.0.1:{http_port}/console/

Loaded {keys} sample keys. Try these in another terminal:

{commands}
  curl http://127.0.0.1:{http_port}/v1/keys/user:0:name

Kill the leader's pid to see a failover; the node restarts after {RESTART_DELAY:?}.
Press Ctrl-C to stop. No data is saved.
"
        );
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        for process in self
            .nodes
            .iter_mut()
            .filter_map(|node| node.process.as_mut())
        {
            let _ = process.kill().and_then(|()| process.wait());
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            tracing::warn!(%error, "cannot delete {}", self.dir.display());
        }
    }
}

impl Node {
    fn is_running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(|process| matches!(process.try_wait(), Ok(None)))
    }
}

fn group_name(group: u16) -> String {
    if group == 0 {
        "main".to_owned()
    } else {
        format!("g{group}")
    }
}

fn is_leader(client: &mut Client) -> bool {
    client.connection.call(&["ROLE"]).is_ok_and(|role| {
        role.parts()
            .first()
            .is_some_and(|name| name.text() == "master")
    })
}
