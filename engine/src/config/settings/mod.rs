//! What an operator may set, each thing declared once: name, default, bounds, words, and whether it can change while running.
//!
//! Every core holds the current [`Settings`] behind an `Arc` of its own; a change makes a new one and sends it to all cores,
//! so that no core ever sees half a change.

mod bind;
mod file;
mod inert;
mod kind;
mod latest;
mod persistence;
mod table;

use crate::auth::audit::key_filter::KeyFilter;
use crate::auth::{Defaults, JwtSettings, LoginLimits, Password, Users};
use crate::namespaces::Namespaces;
use crate::net::gateway_socket::GatewaySocket;
use crate::net::tls::TlsSettings;
use crate::persistence::codec::Compression;
use crate::persistence::keyring::Keyring;
use crate::persistence::wal::policy::{DurabilityPolicy, Level};
use crate::telemetry::logging::LogConfig;
pub use bind::{addresses, bind_word, bind_words};
pub use file::ConfiguredPasswords;
pub(crate) use inert::name_now;
use inert::{INERT, OLD_NAMES};
pub use kind::Kind;
pub(crate) use kind::{ENDLESS, U32_MAX, put};
pub use latest::LatestSettings;
use netio::Listen;
use shards::events::Classes;
use shards::evict::Eviction;
use shards::{Db, PackLimits};
use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
pub use table::SETTINGS;
use zeroize::Zeroizing;

/// Everything that can be set.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Where every core listens.
    pub listens: Vec<Listen>,
    /// Port of the first core's own listener, when cores show themselves as cluster nodes. Fixed at start.
    pub cluster_port_first: Option<u16>,
    /// The main TCP port.
    pub port: u16,
    /// Main addresses, in the words of `bind`.
    pub bind: Vec<String>,
    /// Unix socket. Fixed at start.
    pub unix_socket: Option<PathBuf>,
    /// Its permission bits, if they are set.
    pub unix_socket_mode: Option<u32>,
    /// Processor each core is pinned to. Fixed at start.
    pub cpus: Vec<usize>,
    /// TLS, if it is spoken.
    pub tls: TlsSettings,
    /// Whose signed tokens are taken for logins.
    pub jwt: JwtSettings,
    /// How many logins may fail.
    pub login_limits: LoginLimits,
    /// Where this server's gateway comes in, if it has one. Fixed at start.
    pub door: Option<GatewaySocket>,
    /// The configuration file that was read. Fixed at start.
    pub config_file: Option<PathBuf>,
    /// How many numbered databases there are. Fixed at start.
    pub db_count: u16,
    /// What was said of them.
    pub namespaces: Namespaces,
    /// Bytes that records, tables, buffers and connections may take together.
    pub memory_bytes_max: u64,
    /// The same as it was set; 0 if the machine decides.
    pub memory_bytes_asked: u64,
    /// What to do when they are full.
    pub policy: Eviction,
    /// What all clients may hold together.
    pub client_share: ClientShare,
    /// How many candidates an eviction looks at. Kept because tools set it; ours looks at whole buckets.
    pub maxmemory_samples: u32,
    /// The logarithm's slope of the LFU counter.
    pub lfu_log_factor: u8,
    /// Minutes until an LFU counter loses one.
    pub lfu_decay_minutes: u16,
    /// Connections over all cores.
    pub clients_max: u32,
    /// Seconds after which an idle client is closed; 0 for never.
    pub idle_timeout_s: u32,
    /// Seconds a client may leave its output untouched before it is closed; 0 for never.
    pub stuck_timeout_s: u32,
    /// Seconds between keep-alive probes. Kept for tools; sockets use 300.
    pub tcp_keepalive_s: u32,
    /// The default user's password.
    pub password: Option<Secret>,
    /// The users at the start, if there are others than the default user; see [`crate::auth::Access`] for those of now.
    pub users: Option<Arc<Users>>,
    /// The file that `ACL LOAD` reads and `ACL SAVE` writes. Fixed at start.
    pub acl_file: Option<PathBuf>,
    /// What new users may do before any rule.
    pub user_defaults: Defaults,
    /// Refusals that `ACL LOG` keeps.
    pub refusals_max: usize,
    /// Bytes one argument may have.
    pub bulk_bytes_max: usize,
    /// Bytes one client's unanswered input may take.
    pub query_bytes_max: usize,
    /// Output limits by class: normal, replica, pubsub.
    pub output_limits: [OutputLimit; 3],
    /// Microseconds from which a command is kept in the slow log; negative for never.
    pub slowlog_slower_than_us: i64,
    /// Entries the slow log keeps.
    pub slowlog_entries_max: usize,
    /// One request in so many is looked at to find keys that are hot or large; 0 for none.
    pub heat_sample: u32,
    /// One request in about so many is traced; 0 for none but those that come with a trace.
    pub trace_sample: u32,
    /// After so many milliseconds whoever waits for a script is told that the server is busy.
    pub busy_ms: u32,
    /// Milliseconds from which an event is kept by the latency monitor; 0 for never.
    pub latency_threshold_ms: u64,
    /// Whether latency histograms are kept per command.
    pub latency_tracking: bool,
    /// Which percentiles of them `INFO latencystats` tells.
    pub latency_percentiles: Vec<f64>,
    /// How the names of keys begin whose use is written into the access log, if there is one.
    pub access_prefixes: KeyFilter,
    /// What the program says of itself, and how.
    pub logging: LogConfig,
    /// Whether strangers from other machines are turned away while nobody needs a password.
    pub protected_mode: bool,
    /// What this server is called in the words of Sentinel.
    pub sentinel_master_name: String,
    /// Who may use `DEBUG`: `no`, `local` or `yes`.
    pub debug_command: String,
    /// What `HELLO` says the server is.
    pub hello_server: String,
    /// Microseconds a core spins before it sleeps.
    pub spin_us: u32,
    /// Lets nobody in but its gateway until it is told to, see [`crate::net::hot_restart`]. Fixed at start.
    pub stands_aside: bool,
    /// Directory of the log and the snapshots; without one, nothing is kept. Fixed at start.
    pub dir: Option<PathBuf>,
    /// What of it a crash may take back, if said; see [`Settings::ladder`].
    pub durability: Option<DurabilityPolicy>,
    /// The level that `appendonly yes` takes it to from none.
    pub level_logged: Level,
    /// Bytes of one file of the log.
    pub log_segment_bytes: u64,
    /// How frames of the log are compressed.
    pub log_compression: Compression,
    /// What new files are encrypted with, and what may have to be read.
    pub keys: Keyring,
    /// Where the keys are read from. Fixed at start.
    pub encryption_key_file: Option<PathBuf>,
    /// Bytes of log after which a snapshot is made by itself; 0 for never.
    pub snapshot_log_bytes: u64,
    /// Seconds after which a snapshot is made if something was written; 0 for never.
    pub snapshot_interval_s: u32,
    /// The same as Redis is told it, if it was.
    pub save: String,
    /// Seconds for which clients are served after the signal to stop.
    pub drain_delay_s: u32,
    /// Snapshots that are kept.
    pub snapshot_keep: u32,
    /// Bytes of what was written last that are kept for replicas whose connection broke.
    pub backlog_bytes: usize,
    /// Seconds that they are kept when no replica is left; 0 for ever.
    pub backlog_ttl_s: u32,
    /// Seconds between two signs of life to replicas.
    pub replica_ping_s: u32,
    /// Seconds without a word after which a replica is let go.
    pub replica_timeout_s: u32,
    /// With fewer replicas nothing is written; 0 for no such bound.
    pub replicas_min: u32,
    /// Seconds after whose last word a replica does not count as one.
    pub replicas_lag_max_s: u32,
    /// The server that this one follows.
    pub origin: Option<Origin>,
    /// As whom, if not as the default user.
    pub origin_user: String,
    /// With which password.
    pub origin_password: Option<Secret>,
    /// From which address of this machine; any, if none is named.
    pub origin_from: Option<IpAddr>,
    /// Whether clients may not write while it does.
    pub replica_read_only: bool,
    /// Whether clients are answered while its link is down.
    pub replica_serves_stale: bool,
    /// How much better than others it would do as a leader, for Sentinel; 0 for not at all.
    pub replica_priority: u32,
    /// What is told of keys, and where.
    pub notices: Classes,
    /// Keys of which clients may have copies and be told when they change; 0 for no bound.
    pub tracked_keys_max: usize,
    /// Up to which size collections are packed in their records.
    pub pack_limits: PackLimits,
    /// The passwords as they were said at the start.
    pub said_passwords: ConfiguredPasswords,
    /// What else was said at the start, by the names of the flags; empty where nothing was. Kept for those who ask.
    pub fixed: BTreeMap<&'static str, String>,
    /// Values of parameters that tools set and read and that change nothing here.
    pub inert: Vec<(&'static str, String)>,
}

/// A server to follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
}

impl Origin {
    /// The server whose place this one takes. It has no name: the connection to it was given to this process.
    pub fn before() -> Origin {
        Origin { host: String::new(), port: 0 }
    }

    pub(crate) fn is_before(&self) -> bool {
        self.host.is_empty()
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_before() {
            return f.write_str("the server before this one");
        }
        write!(f, "{} {}", self.host, self.port)
    }
}

impl std::str::FromStr for Origin {
    type Err = String;

    fn from_str(text: &str) -> Result<Origin, String> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let [host, port] = words[..] else { return Err("write a host and a port, with a space between them".into()) };
        let port = port.parse().map_err(|_| "Invalid master port".to_owned())?;
        Ok(Origin { host: host.to_owned(), port })
    }
}

/// `maxmemory-clients`, as it was said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientShare {
    /// Zero for no limit.
    Bytes(u64),
    /// Of `maxmemory`.
    Percent(u8),
}

impl fmt::Display for ClientShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientShare::Bytes(bytes) => write!(f, "{bytes}"),
            ClientShare::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl FromStr for ClientShare {
    type Err = String;

    fn from_str(text: &str) -> Result<ClientShare, String> {
        match text.strip_suffix('%').map(str::parse) {
            None => parse_bytes(text).map(ClientShare::Bytes),
            Some(Ok(percent @ 0..=100)) => Ok(ClientShare::Percent(percent)),
            Some(Ok(_)) => Err("percentage argument must be less or equal to 100".to_owned()),
            Some(Err(_)) => Err("argument must be a memory or percent value".to_owned()),
        }
    }
}

/// A password. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Box<[u8]>);

impl Secret {
    /// Keeps a password.
    pub fn new(bytes: &[u8]) -> Secret {
        Secret(bytes.into())
    }

    /// Reads the first line of a file.
    ///
    /// # Errors
    /// If there is none.
    pub fn read(path: &Path) -> Result<Secret, String> {
        let text = Zeroizing::new(fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?);
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.is_empty() {
            return Err(format!("{}: the first line, which is the password, is empty", path.display()));
        }
        Ok(Secret::new(line))
    }

    /// For whoever asks us.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// What a user keeps of it.
    pub fn hash(&self, defaults: Defaults) -> Password {
        if defaults.slow_passwords { Password::argon2id(&self.0) } else { Password::sha256(&self.0) }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// Whose output limit holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientClass {
    /// Ordinary clients. By default they have no limit: one that does not read is paused, see `stuck-client-timeout`.
    Normal,
    /// Replicas, and clients in `MONITOR`.
    Replica,
    /// Subscribers.
    Pubsub,
}

impl ClientClass {
    const NAMES: [&'static str; 3] = ["normal", "slave", "pubsub"];
}

/// When a client that does not read is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimit {
    /// Closed at once above this many bytes; 0 for no limit.
    pub hard_bytes: usize,
    /// Closed when above this many bytes …
    pub soft_bytes: usize,
    /// … for this many seconds.
    pub soft_s: u32,
}

const MIB: usize = 1024 * 1024;

/// Bytes of one file of the log. The least holds a frame of ordinary size several times; it is for tests.
pub const LOG_SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// The most.
pub const LOG_SEGMENT_BYTES_MAX: u64 = 4 << 30;

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            listens: Vec::new(),
            cluster_port_first: None,
            port: 6379,
            bind: vec!["127.0.0.1".into(), "::1".into()],
            unix_socket: None,
            unix_socket_mode: None,
            cpus: vec![0],
            tls: TlsSettings::default(),
            jwt: JwtSettings::default(),
            login_limits: LoginLimits::default(),
            door: None,
            config_file: None,
            db_count: 16,
            namespaces: Namespaces::default(),
            memory_bytes_max: 0,
            memory_bytes_asked: 0,
            policy: Eviction::default(),
            client_share: ClientShare::Bytes(0),
            maxmemory_samples: 5,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
            clients_max: 10_000,
            idle_timeout_s: 0,
            stuck_timeout_s: 60,
            tcp_keepalive_s: 300,
            password: None,
            users: None,
            acl_file: None,
            user_defaults: Defaults::default(),
            refusals_max: 128,
            bulk_bytes_max: 512 * MIB,
            query_bytes_max: 1024 * MIB,
            output_limits: [
                OutputLimit { hard_bytes: 0, soft_bytes: 0, soft_s: 0 },
                OutputLimit { hard_bytes: 256 * MIB, soft_bytes: 64 * MIB, soft_s: 60 },
                OutputLimit { hard_bytes: 32 * MIB, soft_bytes: 8 * MIB, soft_s: 60 },
            ],
            slowlog_slower_than_us: 10_000,
            slowlog_entries_max: 128,
            access_prefixes: KeyFilter::default(),
            logging: LogConfig::default(),
            heat_sample: 256,
            trace_sample: 0,
            busy_ms: 1000,
            latency_threshold_ms: 0,
            latency_tracking: true,
            latency_percentiles: vec![50.0, 99.0, 99.9],
            protected_mode: false,
            sentinel_master_name: String::new(),
            debug_command: "local".into(),
            hello_server: "redis".into(),
            spin_us: 0,
            dir: None,
            durability: None,
            level_logged: Level::Batch,
            log_segment_bytes: 64 * MIB as u64,
            log_compression: Compression::None,
            keys: Keyring::default(),
            encryption_key_file: None,
            snapshot_log_bytes: 1024 * MIB as u64,
            snapshot_interval_s: 3600,
            save: String::new(),
            drain_delay_s: 0,
            snapshot_keep: 2,
            backlog_bytes: MIB,
            backlog_ttl_s: 3600,
            replica_ping_s: 10,
            replica_timeout_s: 60,
            replicas_min: 0,
            replicas_lag_max_s: 10,
            stands_aside: false,
            origin: None,
            origin_user: String::new(),
            origin_password: None,
            origin_from: None,
            replica_read_only: true,
            replica_serves_stale: true,
            replica_priority: 100,
            notices: Classes::default(),
            tracked_keys_max: 1_000_000,
            pack_limits: PackLimits::default(),
            said_passwords: ConfiguredPasswords::default(),
            fixed: BTreeMap::new(),
            inert: INERT.iter().map(|inert| (inert.0, inert.1.to_owned())).collect(),
        }
    }
}

/// Keeps a value, as its [`Kind`] has left it, or says what is wrong with it here and now.
pub type Change = fn(&mut Settings, &str) -> Result<(), String>;

/// One thing an operator may set.
pub struct Setting {
    /// Its name in `CONFIG`, on the command line and in files.
    pub name: &'static str,
    /// One sentence for people.
    pub summary: &'static str,
    /// What it may be.
    pub kind: Kind,
    /// Reads it as `CONFIG GET` shows it.
    pub get: fn(&Settings) -> String,
    /// Changes it while running; `None` if it is fixed at start.
    set: Option<Change>,
}

impl Setting {
    /// Whether it can change while a server runs.
    pub fn is_live(&self) -> bool {
        self.set.is_some()
    }

    /// Changes it.
    ///
    /// # Errors
    /// If it is fixed and would change, or this is no value for it. Then `settings` are to be thrown away.
    fn change(&self, settings: &mut Settings, text: &str) -> Result<(), String> {
        match self.set {
            Some(set) => set(settings, &self.kind.check(text)?),
            // Tools write back what they have read.
            None if (self.get)(settings) == text => Ok(()),
            None => Err("can't set immutable config".to_owned()),
        }
    }
}

/// What `CONFIG GET` shows of a password.
pub const HIDDEN: &str = "(hidden)";

/// A whole number within bounds.
fn number<T: FromStr + PartialOrd + fmt::Display>(text: &str, min: T, max: T) -> Result<T, String> {
    let whole: i128 = text.parse().map_err(|_| "argument couldn't be parsed into an integer".to_owned())?;
    // What does not even fit the type is outside the bounds too.
    let value = T::from_str(&whole.to_string()).ok().filter(|value| (&min..=&max).contains(&value));
    value.ok_or_else(|| format!("argument must be between {min} and {max} inclusive"))
}

/// Bytes with an optional unit, as Redis writes them: `100mb`, `1g`. `k`, `m`, `g` are powers of ten, `kb`, `mb`, `gb` of two.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let split = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, unit) = text.split_at(split);
    let factor: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1_000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return Err("argument must be a memory value".into()),
    };
    let count: u64 = digits.parse().map_err(|_| "argument must be a memory value".to_owned())?;
    count.checked_mul(factor).ok_or_else(|| "argument must be a memory value".to_owned())
}

/// The most bytes a file of keys may have.
const KEY_FILE_BYTES_MAX: u64 = 64 * 1024;

/// Reads a file of keys.
///
/// # Errors
/// Says what is wrong and in which line, never what stands there.
pub fn read_keys(path: &Path) -> Result<Keyring, String> {
    // All of the room at once, so that no outgrown copy is left anywhere.
    let mut text = Zeroizing::new(String::with_capacity(2 * KEY_FILE_BYTES_MAX as usize));
    let read = fs::File::open(path).and_then(|file| file.take(KEY_FILE_BYTES_MAX + 1).read_to_string(&mut text));
    read.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    if text.len() as u64 > KEY_FILE_BYTES_MAX {
        return Err(format!("{} is longer than {KEY_FILE_BYTES_MAX} bytes: it is no file of keys", path.display()));
    }
    Keyring::parse(&text).map_err(|why| format!("{}: {why}", path.display()))
}

impl Settings {
    /// Changes settings by name, all or none. The error is the text that `CONFIG SET` answers.
    pub fn changed(&self, changes: &[(String, String)]) -> Result<Settings, String> {
        let mut next = self.clone();
        for (index, (name, value)) in changes.iter().enumerate() {
            let name = name.to_ascii_lowercase();
            let name = name_now(&name);
            if changes[..index].iter().any(|(earlier, _)| name_now(&earlier.to_ascii_lowercase()) == name) {
                return Err(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - duplicate parameter"));
            }
            let failed = |why: String| format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}");
            if let Some(index) = INERT.iter().position(|inert| inert.0 == name) {
                next.inert[index].1 = INERT[index].check(value).map_err(failed)?;
                continue;
            }
            match SETTINGS.iter().find(|setting| setting.name == name) {
                None if next.fixed.get(name).is_some_and(|now| now == value) => {}
                None if next.fixed.contains_key(name) => return Err(failed("can't set immutable config".into())),
                None => return Err(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'")),
                Some(setting) => setting.change(&mut next, value).map_err(failed)?,
            }
        }
        Ok(next)
    }

    /// The same of a server that runs, with the files that they name: those for TLS and for tokens are read once for all, for a certificate and its
    /// key change together.
    pub fn changed_now(&self, changes: &[(String, String)]) -> Result<Settings, String> {
        let mut next = self.changed(changes)?;
        let failed = |name: &str, why: String| format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}");
        let first = |family: &str| changes.iter().map(|(name, _)| name).find(|name| name.to_ascii_lowercase().starts_with(family));
        if let Some(name) = first("tls-") {
            next.tls.load().map_err(|why| failed(name, why))?;
        }
        if let Some(name) = first("jwt-") {
            next.jwt.load().map_err(|why| failed(name, why))?;
        }
        Ok(next)
    }

    /// Whether clients may connect by TCP without TLS.
    pub fn has_plain_port(&self) -> bool {
        self.listens.iter().any(|at| matches!(at, Listen::Tcp(_)))
    }

    /// The port from which others are counted: the main one, or that for TLS where it is off. 0 if any would do.
    pub fn port_base(&self) -> u16 {
        if self.port == 0 { self.tls.port.unwrap_or(0) } else { self.port }
    }

    /// Where every core listens for TLS.
    pub fn tls_addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.tls.port.into_iter().flat_map(|port| addresses(&self.bind).into_iter().map(move |ip| SocketAddr::new(ip, port)))
    }

    /// The setting `durability`: what was said, or `batch` as soon as there is a directory.
    pub fn ladder_said(&self) -> DurabilityPolicy {
        let default = || DurabilityPolicy::of(if self.dir.is_some() { Level::Batch } else { Level::None });
        self.durability.clone().unwrap_or_else(default)
    }

    /// What of the data a crash may take back: what that setting says, and what was said of single namespaces.
    pub fn ladder(&self) -> DurabilityPolicy {
        let mut ladder = self.ladder_said();
        for namespace in self.namespaces.iter() {
            if let Some(level) = namespace.durability {
                ladder.set(namespace.db, level);
            }
        }
        ladder
    }

    /// The database that a word means: by its number or by its name. Rights and commands both ask here, so nobody is let into one and gets to another.
    pub fn db_meant(&self, word: &[u8]) -> Option<Db> {
        self.namespaces.find(word, self.db_count)
    }

    /// Says other things of namespaces.
    ///
    /// # Errors
    /// If that is not possible here.
    pub fn set_namespaces(&mut self, namespaces: Namespaces) -> Result<(), String> {
        for namespace in namespaces.iter() {
            if namespace.db.0 >= self.db_count {
                return Err(format!("there is no namespace {}: there are {} of them, from 0 on", namespace.db.0, self.db_count));
            }
            if self.dir.is_none() && namespace.durability.is_some_and(|level| level != Level::None) {
                return Err("nothing can be kept without a directory; start the server with --dir".into());
            }
        }
        self.namespaces = namespaces;
        Ok(())
    }

    /// Every name and value, for `CONFIG GET`.
    pub fn pairs(&self) -> impl Iterator<Item = (&'static str, String)> {
        let old = OLD_NAMES.iter().filter_map(|(old, now)| Some((*old, self.value(now)?)));
        SETTINGS
            .iter()
            .map(|setting| (setting.name, (setting.get)(self)))
            .chain(self.fixed.iter().map(|(name, value)| (*name, value.clone())))
            .chain(self.inert.iter().map(|(name, value)| (*name, value.clone())))
            .chain(old)
    }

    fn value(&self, name: &str) -> Option<String> {
        let setting = SETTINGS.iter().find(|setting| setting.name == name).map(|setting| (setting.get)(self));
        setting.or_else(|| self.inert.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone()))
    }

    /// Bytes that all clients may hold together; zero for no limit.
    pub fn client_bytes_max(&self) -> u64 {
        match self.client_share {
            ClientShare::Bytes(bytes) => bytes,
            ClientShare::Percent(percent) => self.memory_bytes_max / 100 * u64::from(percent),
        }
    }

    /// The output limit of a class.
    pub fn output_limit(&self, class: ClientClass) -> OutputLimit {
        self.output_limits[class as usize]
    }
}

#[cfg(test)]
mod tests;
