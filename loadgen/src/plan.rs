//! Validates the options against each other and converts them to the types that the workers use.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use client::Url;

use crate::arrivals::{Slope, Spacing};
use crate::cluster::Layout;
use crate::keys::KeyShape;
use crate::machine;
use crate::options::Load;
use crate::port::Io;
use crate::request::{Encoder, KeyName, Payload, Protocol};
use crate::source::Workload;
use crate::target::{Endpoint, Handshake};
use crate::workload::{Kind, Mix, Sizes, Ttls, YCSB_VALUE};

/// Maximum bytes that a connection buffers for one batch of writes.
pub(crate) const BATCH_BYTES_MAX: usize = 256 << 20;
/// Maximum threads per generator; use another machine for more.
pub(crate) const THREADS_MAX: usize = 256;
/// Default spin time before an intended start; longer than a thread takes to wake. Not used if the
/// target may share the generator's CPUs, because spinning would take CPU time from it.
const SPIN: Duration = Duration::from_micros(100);
/// File descriptors reserved for uses other than connections.
const FILES_SPARE: u64 = 64;

/// Settings shared by all passes of a run.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) endpoint: Endpoint,
    pub(crate) handshake: Handshake,
    pub(crate) protocol: Protocol,
    pub(crate) io: Io,
    pub(crate) own_target: bool,
    pub(crate) cluster: Option<Layout>,
    pub(crate) threads: usize,
    /// The CPU of each thread, if pinned.
    pub(crate) cpus: Vec<Option<usize>>,
    pub(crate) connections: usize,
    pub(crate) pipeline: u32,
    pub(crate) window: u32,
    pub(crate) workload: Workload,
    pub(crate) encoder: Encoder,
    /// Verify every Nth read; 0 disables verification.
    pub(crate) verify_every: u32,
    /// Spin on the clock when the next start is this close.
    pub(crate) spin: Duration,
    /// How long a pass waits after its end for overdue and in-flight requests.
    pub(crate) drain: Duration,
}

/// Settings of one pass.
#[derive(Clone, Debug)]
pub(crate) struct PassPlan {
    /// Shown in the progress line.
    pub(crate) label: String,
    pub(crate) pace: Pace,
    /// Write every key once instead of drawing from the mix.
    pub(crate) fill: bool,
    pub(crate) warmup: Duration,
    pub(crate) duration: Option<Duration>,
    /// Operations to record, over all threads.
    pub(crate) requests: Option<u64>,
    pub(crate) pipeline: u32,
    pub(crate) window: u32,
    /// RNG stream, so that each pass draws different keys.
    pub(crate) stream: u64,
}

/// What determines when a request starts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Pace {
    /// Closed loop: the previous reply. A slow target receives fewer requests.
    Closed,
    /// Open loop: the schedule. The rate is in batches per second over all threads.
    Open(Slope, Spacing),
}

impl Plan {
    /// Builds the plan, running every check that does not need the target.
    pub(crate) fn new(load: &Load) -> Result<Plan, String> {
        let protocol = load.protocol;
        let url = url(load)?;
        let endpoint = endpoint(load, &url)?;
        endpoint.check_private(load.i_own_target)?;
        let handshake = handshake(load, url)?;
        let workload = workload(load)?;
        let key_name = key_name(load, &workload)?;
        check_pace(load)?;
        check_outputs(load)?;
        check_kinds(load, &workload.mix, &key_name)?;
        let (threads, cpus) = threads(load)?;
        let connections = load.connections;
        if connections < threads {
            return Err(format!(
                "--connections {connections} is below --threads {threads}: each thread needs a \
                 connection"
            ));
        }
        let files = machine::files_max();
        if connections as u64 + FILES_SPARE > files {
            return Err(format!(
                "--connections {connections} exceeds the open file limit of {files}"
            ));
        }
        if load.pipeline as usize * workload.sizes.largest() > BATCH_BYTES_MAX
            && workload.mix.kinds().iter().any(|kind| kind.writes())
        {
            return Err(format!(
                "--pipeline {} with values of up to {} bytes exceeds 256 MiB per connection; \
                 reduce either",
                load.pipeline,
                workload.sizes.largest()
            ));
        }
        let payload = Payload::new(workload.sizes.largest());
        let command = load.command.clone();
        Ok(Plan {
            endpoint,
            handshake,
            protocol,
            io: load.io,
            own_target: load.i_own_target,
            cluster: None,
            threads,
            cpus,
            connections,
            pipeline: load.pipeline,
            window: load.in_flight,
            encoder: Encoder::new(protocol, key_name, payload, command),
            workload,
            verify_every: load.verify.map_or(0, |share| {
                if share == 0.0 {
                    0
                } else {
                    (1.0 / share).round() as u32
                }
            }),
            spin: load
                .spin
                .unwrap_or(if machine::cpus_allowed().len() > threads {
                    SPIN
                } else {
                    Duration::ZERO
                }),
            drain: load.drain,
        })
    }

    /// Converts `rate` from operations per second to batches per second.
    pub(crate) fn batches(&self, rate: f64) -> f64 {
        rate / f64::from(self.pipeline)
    }
}

fn endpoint(load: &Load, url: &Url) -> Result<Endpoint, String> {
    if let Some(path) = &load.socket {
        if load.cluster {
            return Err("--cluster requires TCP and cannot be used with --socket".to_string());
        }
        return Ok(Endpoint::Unix(path.clone()));
    }
    Endpoint::resolve(&url.host, url.port)
}

/// The target as given by `--url` or by the equivalent flags.
fn url(load: &Load) -> Result<Url, String> {
    if let Some(url) = &load.url {
        return url.parse().map_err(|error| format!("--url: {error}"));
    }
    let port = load.port.unwrap_or(match load.protocol {
        Protocol::Resp => client::DEFAULT_PORT,
        Protocol::Memcached => 11211,
    });
    Ok(Url {
        host: load.host.trim_matches(['[', ']']).to_owned(),
        port,
        db: load.database,
        ..Url::default()
    })
}

fn handshake(load: &Load, url: Url) -> Result<Handshake, String> {
    let password = match &load.password_file {
        None => url.password,
        Some(path) => {
            let text = client::read_password_file(path).map_err(|error| {
                format!("cannot read --password-file {}: {error}", path.display())
            })?;
            Some(
                client::password_in(&text)
                    .ok_or_else(|| format!("--password-file {} is empty", path.display()))?
                    .to_vec(),
            )
        }
    };
    let password = password
        .map(String::from_utf8)
        .transpose()
        .map_err(|_| "the password is not valid UTF-8")?;
    let user = load.user.clone().or(url.user);
    if user.is_some() && password.is_none() {
        return Err("a username requires --password-file".to_string());
    }
    let mut tls = load
        .tls
        .resolve(url.tls)
        .map_err(|error| error.to_string())?;
    if url.host.parse::<std::net::IpAddr>().is_err() {
        // Connections use resolved addresses, but certificates are issued for the hostname.
        tls = tls.map(|tls| tls.or_server_name(&url.host));
    }
    if load.protocol == Protocol::Memcached {
        for (given, flag) in [
            (password.is_some(), "--password-file"),
            (load.resp3, "--resp3"),
            (url.db != 0, "--db"),
            (load.cluster, "--cluster"),
        ] {
            if given {
                return Err(format!("{flag} is not part of memcached's text protocol"));
            }
        }
    }
    Ok(Handshake {
        tls,
        user,
        password,
        resp3: load.resp3,
        database: url.db,
    })
}

fn workload(load: &Load) -> Result<Workload, String> {
    let mix = match (load.ycsb, &load.mix, &load.ratio) {
        (Some(ycsb), _, _) => ycsb.mix(),
        (None, Some(mix), _) => mix.clone(),
        (None, None, Some(ratio)) => ratio.clone(),
        (None, None, None) if load.command.is_some() => Mix::new(&[(Kind::Command, 1.0)]),
        (None, None, None) => Mix::new(&[(Kind::Get, 9.0), (Kind::Set, 1.0)]),
    };
    let shape = load
        .key_distribution
        .or(load.ycsb.map(|ycsb| ycsb.keys()))
        .unwrap_or(KeyShape::Uniform);
    let sizes = match &load.value_size {
        Some(sizes) => sizes.clone(),
        None => Sizes::parse(if load.ycsb.is_some() {
            YCSB_VALUE
        } else {
            "64"
        })?,
    };
    Ok(Workload {
        mix,
        keys: load.keys,
        shape,
        sizes,
        ttls: load.ttl.clone().unwrap_or_else(Ttls::never),
        scan_keys: load.scan_keys,
        seed: load.seed,
        newest: Arc::new(AtomicU64::new(load.keys)),
    })
}

/// Default number of digits in a key. With `key:`, keys are 16 bytes long.
const DIGITS: usize = 12;

fn key_name(load: &Load, workload: &Workload) -> Result<KeyName, String> {
    let prefix = load.key_prefix.as_str();
    // Inserts extend the key range, so reserve one extra digit.
    let needed = (workload.keys.max(10).ilog10() + 2) as usize;
    let digits = match load.key_bytes {
        None => DIGITS.max(needed),
        Some(bytes) if bytes >= prefix.len() + needed && bytes - prefix.len() <= 20 => {
            bytes - prefix.len()
        }
        Some(bytes) => {
            return Err(format!(
                "--key-bytes {bytes} is out of range: with the prefix '{prefix}', keys are {} to \
                 {} bytes long",
                prefix.len() + needed,
                prefix.len() + 20
            ));
        }
    };
    if load.protocol == Protocol::Memcached {
        if prefix.len() + digits > 250 {
            return Err(
                "memcached keys are limited to 250 bytes; shorten --key-prefix".to_string(),
            );
        }
        if prefix.bytes().any(|byte| byte <= b' ' || byte == 127) {
            return Err(
                "memcached keys cannot contain spaces or control characters; change --key-prefix"
                    .to_string(),
            );
        }
    }
    Ok(KeyName::new(prefix, digits))
}

fn check_pace(load: &Load) -> Result<(), String> {
    if load.ramp.is_some() && !load.find_knee && load.duration.is_none() && load.requests.is_some()
    {
        return Err("--ramp with --requests also requires --duration".to_string());
    }
    if let Some((from, to)) = load.ramp
        && load.find_knee
        && from >= to
    {
        return Err(format!(
            "--find-knee requires an increasing ramp, not {from}..{to}"
        ));
    }
    Ok(())
}

/// Checks before the run that the output files are writable.
fn check_outputs(load: &Load) -> Result<(), String> {
    let outputs = [&load.json, &load.markdown, &load.svg, &load.hdr];
    let standard = outputs
        .iter()
        .filter(|path| path.as_deref() == Some(Path::new("-")))
        .count();
    if standard > 1 {
        return Err("only one result can go to standard output".to_string());
    }
    for path in outputs
        .into_iter()
        .flatten()
        .filter(|path| path.as_path() != Path::new("-"))
    {
        let cannot = |error: std::io::Error| format!("cannot write {}: {error}", path.display());
        let existed = path.exists();
        std::fs::OpenOptions::new()
            .append(true)
            .create(true)
            .open(path)
            .map_err(cannot)?;
        if !existed {
            // A failed run must not leave an empty result file.
            std::fs::remove_file(path).map_err(cannot)?;
        }
    }
    Ok(())
}

fn check_kinds(load: &Load, mix: &Mix, key_name: &KeyName) -> Result<(), String> {
    for &kind in mix.kinds() {
        if !Encoder::supports(load.protocol, kind) {
            return Err(format!(
                "memcached's text protocol has no '{}'",
                kind.name()
            ));
        }
        if kind.many() && load.cluster && !key_name.one_slot() {
            return Err(format!(
                "'{}' uses several keys, which must share a slot in cluster mode; use a \
                 --key-prefix with a hash tag, such as '{{app}}:'",
                kind.name()
            ));
        }
    }
    if mix.kinds().contains(&Kind::Ping) && load.cluster {
        return Err("'ping' has no key and cannot be routed in cluster mode".to_string());
    }
    match (&load.command, mix.kinds().contains(&Kind::Command)) {
        (None, true) => Err("'command' in --mix needs a --command".to_string()),
        (Some(_), false) => Err(
            "--command is never sent: give 'command' a weight in --mix, or leave --mix out"
                .to_string(),
        ),
        (Some(command), true) if load.cluster && !command.has_key_argument() => Err(format!(
            "'{command}' has no __key__ argument and cannot be routed in cluster mode"
        )),
        _ => Ok(()),
    }
}

fn threads(load: &Load) -> Result<(usize, Vec<Option<usize>>), String> {
    let allowed = machine::cpus_allowed();
    let chosen = match load.cpus.as_deref() {
        None => None,
        Some("none") => Some(Vec::new()),
        Some(text) => Some(cpu_list(text)?),
    };
    let threads = load
        .threads
        .unwrap_or(chosen.as_ref().map_or(1, |cpus| cpus.len().max(1)));
    if threads == 0 || threads > THREADS_MAX {
        return Err(format!(
            "--threads {threads} must be between 1 and {THREADS_MAX}"
        ));
    }
    let cpus = match chosen {
        Some(cpus) if cpus.is_empty() => vec![None; threads],
        Some(cpus) => {
            if let Some(cpu) = cpus.iter().find(|cpu| !allowed.contains(cpu)) {
                return Err(format!(
                    "--cpus includes CPU {cpu}, but this process may run only on {}",
                    cpu_text(&allowed)
                ));
            }
            (0..threads)
                .map(|thread| Some(cpus[thread % cpus.len()]))
                .collect()
        }
        // Use the highest CPUs, because servers usually take the lowest. Do not pin if no CPU would
        // be left over.
        None if allowed.len() > threads => allowed
            .iter()
            .rev()
            .take(threads)
            .copied()
            .map(Some)
            .collect(),
        None => vec![None; threads],
    };
    Ok((threads, cpus))
}

/// Parses a CPU list such as `0-3,8`.
fn cpu_list(text: &str) -> Result<Vec<usize>, String> {
    let invalid = |part: &str| {
        format!(
            "invalid CPU '{part}' in --cpus '{text}': expected numbers and ranges such as 1,4-7, \
             or none"
        )
    };
    let mut cpus = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first: usize = first.trim().parse().map_err(|_| invalid(part))?;
        let last: usize = last.trim().parse().map_err(|_| invalid(part))?;
        if first > last || last >= 4096 {
            return Err(invalid(part));
        }
        cpus.extend(first..=last);
    }
    Ok(cpus)
}

/// Formats a CPU list such as `0-3,8`.
pub(crate) fn cpu_text(cpus: &[usize]) -> String {
    let mut text = String::new();
    let mut index = 0;
    while index < cpus.len() {
        let mut end = index;
        while end + 1 < cpus.len() && cpus[end + 1] == cpus[end] + 1 {
            end += 1;
        }
        if !text.is_empty() {
            text.push(',');
        }
        if end == index {
            text.push_str(&cpus[index].to_string());
        } else {
            text.push_str(&format!("{}-{}", cpus[index], cpus[end]));
        }
        index = end + 1;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use clap::{Args, FromArgMatches};

    fn plan(line: &str) -> Result<Plan, String> {
        let command = Options::augment_args(clap::Command::new("bench"));
        let matches =
            command.try_get_matches_from(std::iter::once("bench").chain(line.split_whitespace()));
        let options =
            Options::from_arg_matches(&matches.map_err(|error| error.to_string())?).unwrap();
        Plan::new(&options.load)
    }

    #[test]
    fn builds_plan_from_options() {
        let plan = plan(
            "--connections 10 --pipeline 4 --keys 1000 --ycsb f --cpus none --threads 2 --verify",
        )
        .unwrap();
        assert_eq!((plan.connections, plan.pipeline, plan.threads), (10, 4, 2));
        assert_eq!(plan.cpus, [None, None]);
        assert_eq!(plan.workload.sizes.largest(), 1000);
        assert_eq!(plan.workload.mix.kinds(), [Kind::Read, Kind::Rmw]);
        assert_eq!(plan.verify_every, 100);
        assert_eq!(plan.encoder.key_name().bytes(), 16);
        assert_eq!(plan.batches(1000.0), 250.0);
    }

    #[test]
    fn rejects_inconsistent_options() {
        for (line, reason) in [
            ("--connections 1 --threads 2 --cpus none", "below --threads"),
            ("--host 8.8.8.8", "--i-own-target"),
            ("--protocol memcached --resp3", "not part of memcached"),
            ("--protocol memcached --cluster", "not part of memcached"),
            ("--protocol memcached --mix exists=1", "no 'exists'"),
            ("--cluster --mix mget=1", "hash tag"),
            ("--cluster --ycsb e", "hash tag"),
            ("--cluster --socket /tmp/x", "--socket"),
            ("--cpus 4095", "may run only on"),
            ("--cpus 1-x", "invalid CPU"),
            ("--key-bytes 5", "out of range"),
            ("--pipeline 1000 --value-size 1m --mix set=1", "256 MiB"),
            ("--user me", "--password-file"),
            ("--ramp 1..2 --requests 5", "--duration"),
            ("--ramp 5..2 --find-knee", "increasing"),
            ("--json - --markdown -", "only one"),
            ("--json /nonexistent/a.json", "cannot write"),
            ("--password-file /nonexistent", "cannot read"),
            ("--ratio 1:1 --ycsb a", "cannot be used with"),
            ("--mix command=1", "needs a --command"),
            ("--mix get=1 --command PING", "never sent"),
            ("--cluster --command PING", "no __key__ argument"),
            ("--protocol memcached --command PING", "no 'command'"),
            ("--conections 5", "similar argument"),
            ("--protocol memcache", "similar value"),
        ] {
            let Err(error) = plan(line) else {
                panic!("'{line}' was accepted")
            };
            assert!(error.contains(reason), "{line}: {error}");
        }
        assert!(plan("--cluster --ycsb e --key-prefix {a}:").is_ok());
    }

    #[test]
    fn parses_and_formats_cpu_lists() {
        assert_eq!(cpu_list("0-2,5"), Ok(vec![0, 1, 2, 5]));
        assert_eq!(cpu_text(&[0, 1, 2, 5]), "0-2,5");
        assert!(cpu_list("3-1").is_err());
    }
}
