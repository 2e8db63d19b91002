//! Tests on directories that a real server wrote and that were then damaged. The server must start
//! exactly when `check` says so, and after a repair.

use super::super::check::{Verdict, examine};
use super::super::repair::{Strategy, repair};
use super::{Scratch, flip, read};
use crate::integrity::inventory::Inventory;
use config::args::{ServerOptions, Switch};
use config::keyring::Keyring;
use engine::runtime::server::{Server, ServerError};
use netio::Backend;
use persistence::timeline::Counters;
use shards::wal::{FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES, segment_of};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

/// Starts a server with two cores and small WAL segments.
fn start(root: &Path) -> Server {
    start_with(root, ServerOptions::default())
}

fn start_with(root: &Path, more: ServerOptions) -> Server {
    let options = ServerOptions {
        port: Some(0),
        dir: Some(root.to_owned()),
        cores: Some("0,0".parse().expect("two shards")),
        log_segment_bytes: Some("64kb".into()),
        cluster_ports: Some(Switch::Off),
        ..more
    };
    let Ok(config) = options.into_config() else {
        panic!("the flags are valid")
    };
    Server::start_native(
        config.settings,
        Backend::Epoll { stepped_down: None },
        &|_| Ok(()),
    )
    .unwrap_or_else(|failure| panic!("{failure}"))
}

/// A client that sends inline commands and reads one-line replies.
struct Client(BufReader<TcpStream>);

impl Client {
    fn ask(&mut self, line: &str) -> Option<String> {
        self.0
            .get_mut()
            .write_all(format!("{line}\r\n").as_bytes())
            .ok()?;
        let mut reply = String::new();
        self.0
            .read_line(&mut reply)
            .ok()
            .filter(|bytes| *bytes > 0)?;
        Some(reply.trim_end().to_string())
    }

    /// Waits until the server is ready. Returns `None` if it fails to start.
    fn connect(server: &Server) -> Option<Client> {
        loop {
            let connected = TcpStream::connect(("127.0.0.1", server.settings.port));
            let Ok(stream) = connected else { return None };
            let mut client = Client(BufReader::new(stream));
            match client.ask("PING") {
                Some(reply) if reply == "+PONG" => return Some(client),
                Some(_) => std::thread::yield_now(),
                None => return None,
            }
        }
    }
}

/// Starts and stops a server. Returns its key count, or the startup error.
fn served(root: &Path) -> Result<u64, String> {
    served_by(start(root))
}

fn served_by(server: Server) -> Result<u64, String> {
    let keys = Client::connect(&server).and_then(|mut client| client.ask("DBSIZE"));
    server.shared.stop();
    match (keys, server.join()) {
        (Some(reply), Ok(())) => Ok(reply.trim_start_matches(':').parse().expect("a number")),
        (_, Err(ServerError::Refused(error))) => Err(error.to_string()),
        (keys, ended) => panic!(
            "{keys:?}, {}",
            ended
                .err()
                .map_or(String::new(), |failure| failure.to_string())
        ),
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

const KEYS: u64 = 120;

/// Every file, relative to the directory, in order.
fn files_of(root: &Path) -> Vec<PathBuf> {
    let mut folders = vec![PathBuf::new()];
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root.join(&folder)).unwrap() {
            let entry = entry.unwrap();
            let path = folder.join(entry.file_name());
            if entry.file_type().unwrap().is_dir() {
                folders.push(path)
            } else {
                files.push(path)
            }
        }
    }
    files.sort();
    files
}

/// Copies a running server's directory to `image`, as a crash would leave it. Takes a snapshot at
/// each key index in `saves`.
fn write_by_server(image: &Path, saves: &[u64], more: ServerOptions) {
    let scratch = Scratch::new();
    let server = start_with(scratch.path(), more);
    let mut client = Client::connect(&server).expect("the server starts on a new directory");
    for key in 0..KEYS / 2 {
        if saves.contains(&key) {
            assert_eq!(client.ask("SAVE").as_deref(), Some("+OK"));
        }
        assert_eq!(
            client
                .ask(&format!("SET key:{key} {}", "v".repeat(900)))
                .as_deref(),
            Some("+OK")
        );
        if key % 3 == 0 {
            let one = key * 100;
            let two = key * 100 + 1;
            let three = key * 100 + 2;
            assert_eq!(
                client
                    .ask(&format!("MSET m{one} 1 m{two} 2 m{three} 3"))
                    .as_deref(),
                Some("+OK")
            );
        }
    }
    copy(scratch.path(), image);
    server.shared.stop();
    server.join().unwrap_or_else(|failure| panic!("{failure}"));
}

/// Offsets to corrupt: the header (both copies at once), the first frame, the middle and the end.
fn faults(image: &Path) -> Vec<(PathBuf, Vec<usize>)> {
    let mut all = vec![(PathBuf::from("node"), vec![8])];
    for path in files_of(image) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let bytes = fs::read(image.join(&path)).unwrap();
        let Some(used) = bytes.iter().rposition(|byte| *byte != 0) else {
            continue;
        };
        let payload = SEGMENT_HEADER_BYTES + FRAME_HEADER_BYTES + 10;
        all.push((path.clone(), vec![8, 2048 + 8]));
        if used > payload {
            all.push((path.clone(), vec![payload]));
            if segment_of(&name).is_some() {
                all.push((path.clone(), vec![(SEGMENT_HEADER_BYTES + used) / 2]));
                all.push((path, vec![used - 1]));
            }
        }
    }
    all
}

#[test]
fn a_server_starts_where_check_says_so_and_after_a_repair() {
    let counted = try_every_fault(&[]);
    assert!(
        counted.starts > 0 && counted.failures > 3 && counted.losses > 3 && counted.tolerated == 0,
        "{counted:?}"
    );
}

/// One snapshot is dispensable as long as the previous one and the WAL after it are intact.
#[test]
fn recovery_falls_back_to_an_intact_snapshot() {
    let counted = try_every_fault(&[10, 40]);
    assert!(
        counted.starts > 0 && counted.failures > 3 && counted.losses > 0 && counted.tolerated > 3,
        "{counted:?}"
    );
}

/// The outcomes of all injected faults.
#[derive(Debug, Default)]
struct Counted {
    starts: u32,
    failures: u32,
    /// Repairs that lost data.
    losses: u32,
    /// Faults despite which the server starts with all keys.
    tolerated: u32,
}

fn try_every_fault(saves: &[u64]) -> Counted {
    let image = Scratch::new();
    write_by_server(image.path(), saves, ServerOptions::default());
    let all = {
        let scratch = Scratch::new();
        copy(image.path(), scratch.path());
        served(scratch.path()).unwrap()
    };
    assert_eq!(all, KEYS);
    let mut counted = Counted::default();
    for (file, places) in faults(image.path()) {
        let scratch = damaged(image.path(), &file, &places);
        let what = format!("{} at {places:?}", file.display());
        let inventory = read(scratch.path()).unwrap_or_else(|why| panic!("{what}: {}", why.0));
        let examined = examine(&inventory).replayed().unwrap();
        let predicted = examined.fatal_faults().first().map(ToString::to_string);
        let verdict = examined.verdict();
        let is_unrepairable = !inventory.faults.is_empty() || !examined.view.faults.is_empty();
        drop(inventory);
        match (&predicted, served(scratch.path())) {
            (None, Ok(keys)) => {
                counted.starts += 1;
                if verdict == Verdict::Damaged {
                    counted.tolerated += 1;
                    assert_eq!(keys, all, "{what}");
                }
            }
            (Some(_), Err(_)) => counted.failures += 1,
            (predicted, served) => {
                panic!("{what}: check said {predicted:?}, the server {served:?}")
            }
        }
        if predicted.is_some() && !is_unrepairable {
            for strategy in [Strategy::Truncate, Strategy::Skip] {
                let scratch = damaged(image.path(), &file, &places);
                counted.losses += u32::from(try_repair(scratch.path(), strategy, all, &what));
            }
        }
    }
    counted
}

fn damaged(image: &Path, file: &Path, places: &[usize]) -> Scratch {
    let scratch = Scratch::new();
    copy(image, scratch.path());
    places
        .iter()
        .for_each(|at| flip(&scratch.path().join(file), *at));
    scratch
}

/// Repairs the directory, and returns whether keys were lost.
fn try_repair(root: &Path, strategy: Strategy, all: u64, what: &str) -> bool {
    match repair(read(root).unwrap(), strategy, Counters::Raise) {
        Ok(_) => {
            let keys = served(root).unwrap_or_else(|why| panic!("{what}, {strategy:?}: {why}"));
            assert!(keys <= all, "{what}, {strategy:?}: {keys} keys");
            assert_eq!(
                served(root),
                Ok(keys),
                "{what}, {strategy:?}: a second start differs"
            );
            keys < all
        }
        Err(why) => {
            assert!(
                strategy == Strategy::Skip && why.0.contains("see --truncate"),
                "{what}, {strategy:?}: {}",
                why.0
            );
            false
        }
    }
}

/// A namespace whose WAL was enabled at runtime depends on a base snapshot. Without it, the server
/// does not start until a repair, which loses data only in that namespace.
#[test]
fn a_namespace_without_its_base_snapshot_needs_repair() {
    let scratch = Scratch::new();
    let server = start(scratch.path());
    let mut client = Client::connect(&server).expect("the server starts");
    for line in [
        "CONFIG SET durability 'batch 1=none'",
        "SET a 1",
        "SELECT 1",
        "SET b 1",
        "CONFIG SET durability batch",
        "SET c 1",
    ] {
        assert_eq!(client.ask(line).as_deref(), Some("+OK"), "{line}");
    }
    while client
        .ask("WAITAOF 1 0 0")
        .expect("a reply")
        .starts_with("-ERR the WAL is not durable")
    {
        std::thread::yield_now();
    }
    drop(client);
    let mut client = Client::connect(&server).expect("the server starts");
    assert_eq!(client.ask("SET d 1").as_deref(), Some("+OK"));
    assert_eq!(served_by(server), Ok(2));
    fs::remove_dir_all(scratch.path().join("snap")).unwrap();
    fs::create_dir(scratch.path().join("snap")).unwrap();
    let error = served(scratch.path()).unwrap_err();
    assert!(error.contains("depends on a snapshot"), "{error}");
    let report = examine(&read(scratch.path()).unwrap()).report();
    assert!(
        report.contains("of namespace 1 from") && report.contains("the server cannot start"),
        "{report}"
    );
    let report = repair(
        read(scratch.path()).unwrap(),
        Strategy::Truncate,
        Counters::Raise,
    )
    .unwrap_or_else(|why| panic!("{}", why.0));
    assert!(
        report.contains("writes to namespace 1 from entry"),
        "{report}"
    );
    assert_eq!(
        served(scratch.path()),
        Ok(2),
        "the other namespace keeps its keys"
    );
}

/// Checksums cover the stored bytes, so `check` needs no key. `repair` must decrypt the entries.
#[test]
fn an_encrypted_wal_is_checked_without_its_key_and_repaired_with_it() {
    let image = Scratch::new();
    let secret = Scratch::new();
    let text = format!("1 {}", "5a".repeat(32));
    let keys = Keyring::parse(&text).unwrap();
    let file = secret.path().join("keys");
    fs::write(&file, text).unwrap();
    let encrypted = || ServerOptions {
        log_compression: Some("zstd".into()),
        encryption_key_file: Some(file.clone()),
        ..ServerOptions::default()
    };
    write_by_server(image.path(), &[], encrypted());
    for keys in [Keyring::default(), keys.clone()] {
        let has_keys = keys.newest().is_some();
        let inventory = Inventory::read(image.path(), keys).unwrap();
        let examined = examine(&inventory);
        assert_eq!(examined.verdict(), Verdict::Clean);
        assert_eq!(
            examined
                .report()
                .contains("encrypted with key 1, which was not given"),
            !has_keys
        );
    }
    let place = SEGMENT_HEADER_BYTES + FRAME_HEADER_BYTES + 10;
    // Core 0's first frame may hold only system records, whose loss costs no key.
    let name = files_of(image.path())
        .into_iter()
        .find(|path| path.to_string_lossy().contains("-c0001-"))
        .unwrap();
    let scratch = damaged(image.path(), &name, &[place]);
    assert_eq!(
        examine(&read(scratch.path()).unwrap()).verdict(),
        Verdict::Damaged,
        "damage is detected without the key"
    );
    let refused = repair(
        read(scratch.path()).unwrap(),
        Strategy::Skip,
        Counters::Raise,
    )
    .unwrap_err();
    assert!(refused.0.contains("which was not given"), "{}", refused.0);
    repair(
        Inventory::read(scratch.path(), keys).unwrap(),
        Strategy::Skip,
        Counters::Raise,
    )
    .unwrap();
    let served = served_by(start_with(scratch.path(), encrypted()));
    assert!(
        served.as_ref().is_ok_and(|keys| (1..KEYS).contains(keys)),
        "{served:?}"
    );
}
