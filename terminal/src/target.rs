//! Which server is meant, and as whom: the words of `redis-cli`, a password file, and the environment.

use crate::Trouble;
use clap::{ArgAction, Args};
use std::fmt;
use std::fs;
use std::path::PathBuf;

const SERVER: &str = "Server";
const PORT_DEFAULT: u16 = 6379;
/// Where a password may come from when nothing else is said; the second is what `redis-cli` reads.
const PASSWORD_VARIABLES: [&str; 2] = ["COREWHEEL_PASSWORD", "REDISCLI_AUTH"];

/// Connection flags shared by all tools.
#[derive(Args, Clone)]
pub(crate) struct TargetOptions {
    /// Server hostname [default: 127.0.0.1]
    #[arg(long, short = 'h', value_name = "HOST", help_heading = SERVER)]
    host: Option<String>,
    /// Server port [default: 6379]
    #[arg(long, short, value_name = "PORT", help_heading = SERVER)]
    port: Option<u16>,
    /// Unix socket path, instead of host and port
    #[arg(long, short, value_name = "PATH", conflicts_with_all = ["host", "port", "url"], help_heading = SERVER)]
    socket: Option<PathBuf>,
    /// Server URL: redis://user:password@host:port/db, or rediss:// for TLS
    #[arg(long, short, value_name = "URL", conflicts_with_all = ["host", "port"], help_heading = SERVER)]
    url: Option<String>,
    /// Database (namespace) number
    #[arg(long = "db", short = 'n', value_name = "N", help_heading = SERVER)]
    db: Option<u32>,
    /// Username [default: default]
    #[arg(long, value_name = "NAME", help_heading = SERVER)]
    user: Option<String>,
    /// Password; visible in the process list, so prefer --password-file, --askpass or COREWHEEL_PASSWORD
    #[arg(long, short = 'a', value_name = "PASSWORD", help_heading = SERVER)]
    pass: Option<String>,
    /// File whose first line is the password
    #[arg(long, value_name = "FILE", conflicts_with = "pass", help_heading = SERVER)]
    password_file: Option<PathBuf>,
    /// Prompt for the password
    #[arg(long, conflicts_with_all = ["pass", "password_file"], help_heading = SERVER)]
    askpass: bool,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Tcp { host: String, port: u16 },
    Unix(PathBuf),
}

impl Place {
    /// Whether it is this machine, so that what the machine says concerns the server.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Place::Unix(_) => true,
            Place::Tcp { host, .. } => host == "localhost" || host == "::1" || host.starts_with("127."),
        }
    }

    /// An address as `MOVED` tells it: without a host, the one that answered is meant.
    pub(crate) fn redirected(&self, address: &str) -> Option<Place> {
        let (host, port) = address.rsplit_once(':')?;
        let host = match (host, self) {
            ("", Place::Tcp { host, .. }) => host.clone(),
            ("", Place::Unix(_)) => "127.0.0.1".to_owned(),
            (host, _) => host.trim_matches(['[', ']']).to_owned(),
        };
        Some(Place::Tcp { host, port: port.parse().ok()? })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Tcp { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Place::Tcp { host, port } => write!(f, "{host}:{port}"),
            Place::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// As whom to talk, and about which database. Not to be shown: there is no `Debug`.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) db: u32,
}

impl TargetOptions {
    /// Where and as whom. Reads files and the environment, and may ask.
    pub(crate) fn resolve(&self) -> Result<(Place, Login), Trouble> {
        let (mut place, mut login) = match &self.url {
            Some(url) => read_url(url)?,
            None => (Place::Tcp { host: "127.0.0.1".to_owned(), port: PORT_DEFAULT }, Login::default()),
        };
        if let Place::Tcp { host, port } = &mut place {
            self.host.iter().for_each(|wanted| host.clone_from(wanted));
            self.port.iter().for_each(|wanted| *port = *wanted);
        }
        if let Some(path) = &self.socket {
            place = Place::Unix(path.clone());
        }
        login.db = self.db.unwrap_or(login.db);
        login.user = self.user.clone().or(login.user);
        if let Some(password) = self.password()? {
            login.password = Some(password);
        }
        if login.password.is_none() {
            login.password = PASSWORD_VARIABLES.iter().find_map(std::env::var_os).map(std::ffi::OsString::into_encoded_bytes);
        }
        if login.user.is_some() && login.password.is_none() {
            return Err(Trouble::Usage("a username requires a password: use --password-file, --askpass or COREWHEEL_PASSWORD".to_owned()));
        }
        Ok((place, login))
    }

    fn password(&self) -> Result<Option<Vec<u8>>, Trouble> {
        if self.askpass {
            return crate::cli::ask_password().map(Some);
        }
        let Some(path) = &self.password_file else { return Ok(self.pass.clone().map(String::into_bytes)) };
        let text = fs::read(path).map_err(Trouble::step(format_args!("cannot read {}", path.display())))?;
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.is_empty() {
            return Err(Trouble::Usage(format!("{}: the first line, which is the password, is empty", path.display())));
        }
        Ok(Some(line.to_vec()))
    }
}

/// What is wrong is said without repeating it: it may hold a password.
fn read_url(url: &str) -> Result<(Place, Login), Trouble> {
    let wrong = |what: &str| Trouble::Usage(format!("--url: {what}; it looks like redis://user:password@host:port/db"));
    if url.starts_with("rediss://") {
        return Err(wrong("TLS is not spoken here; tunnel it"));
    }
    let rest = url.strip_prefix("redis://").ok_or_else(|| wrong("it does not begin with redis://"))?;
    let (who, rest) = rest.rsplit_once('@').map_or((None, rest), |(who, rest)| (Some(who), rest));
    let (address, db) = rest.split_once('/').unwrap_or((rest, ""));
    let mut login =
        Login { db: if db.is_empty() { 0 } else { db.parse().map_err(|_| wrong("the database is no number"))? }, ..Login::default() };
    if let Some(who) = who {
        let (user, password) = who.split_once(':').unwrap_or((who, ""));
        let text = |part: &str| unescape(part).ok_or_else(|| wrong("a % is not followed by two digits"));
        login.user = Some(String::from_utf8(text(user)?).map_err(|_| wrong("the user is no text"))?).filter(|user| !user.is_empty());
        login.password = Some(text(password)?).filter(|password| !password.is_empty());
    }
    let (host, port) = match address.strip_prefix('[').and_then(|inside| inside.split_once(']')) {
        Some((host, port)) => (host, port.strip_prefix(':')),
        None => address.rsplit_once(':').map_or((address, None), |(host, port)| (host, Some(port))),
    };
    let port = port.map_or(Ok(PORT_DEFAULT), str::parse).map_err(|_| wrong("the port is no number up to 65535"))?;
    let host = if host.is_empty() { "127.0.0.1" } else { host }.to_owned();
    Ok((Place::Tcp { host, port }, login))
}

/// `%40` and the like.
fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        if *first != b'%' {
            bytes.push(*first);
            continue;
        }
        let digits = std::str::from_utf8(rest.get(..2)?).ok()?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        rest = &rest[2..];
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(url: &str, place: &str, user: Option<&str>, password: Option<&str>, db: u32) {
        let Ok((found, login)) = read_url(url) else { panic!("{url} is refused") };
        assert_eq!(found.to_string(), place, "{url}");
        let wanted = Login { user: user.map(str::to_owned), password: password.map(|word| word.as_bytes().to_vec()), db };
        assert!(login == wanted, "{url}");
    }

    #[test]
    fn an_address_may_hold_everything() {
        check("redis://h", "h:6379", None, None, 0);
        check("redis://h:1/7", "h:1", None, None, 7);
        check("redis://:p%40ss@[::1]:2", "[::1]:2", None, Some("p@ss"), 0);
        check("redis://me:a:b@/", "127.0.0.1:6379", Some("me"), Some("a:b"), 0);
    }

    #[test]
    fn what_is_wrong_with_an_address_is_said_without_its_password() {
        for url in ["rediss://hunter2@h", "me:hunter2@h", "redis://me:hunter2%zz@h", "redis://h/hunter2", "redis://h:hunter2"] {
            let Err(Trouble::Usage(text)) = read_url(url) else { panic!("{url} is taken") };
            assert!(!text.contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn a_redirection_without_a_host_means_the_one_that_answered() {
        let place = Place::Tcp { host: "10.0.0.1".to_owned(), port: 1 };
        assert_eq!(place.redirected(":6480").unwrap().to_string(), "10.0.0.1:6480");
        assert_eq!(place.redirected("::1:6480").unwrap().to_string(), "[::1]:6480");
        assert_eq!(place.redirected("nonsense"), None);
    }
}
