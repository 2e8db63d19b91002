//! The server that `import` writes to, or that `export` reads from.

use crate::ToolError;
use client::target::{HOW_TO_LOG_IN, Login, TargetOptions};
use client::{Endpoint, TlsConfig, TlsOptions, Url};
use std::path::Path;
use upstream::{Address, Password, Peer};

/// The IDs of the shared flags that `--to` and `--from` stand for.
pub(crate) const ADDRESS_FLAGS: [&str; 4] = ["host", "port", "socket", "url"];
/// The IDs of the shared flags that give a password.
pub(crate) const PASSWORD_FLAGS: [&str; 3] = ["pass", "password_file", "askpass"];

const SCHEMES: [&str; 8] = [
    "valkey",
    "valkeys",
    "redis",
    "rediss",
    "redis+sentinel",
    "rediss+sentinel",
    "redis-sentinel",
    "rediss-sentinel",
];
const SENTINEL_PORT: u16 = 26379;
/// The environment variable for Sentinels that have a password of their own.
const SENTINEL_PASSWORD: &str = "COREWHEEL_SENTINEL_PASSWORD";

/// A tool's own way to name the server, beside the flags that all tools share.
pub(crate) struct OwnFlags<'a> {
    /// `--to` or `--from`.
    pub(crate) flag: &'static str,
    pub(crate) address: Option<&'a str>,
    pub(crate) password_file: Option<&'a Path>,
    pub(crate) password_variable: &'static str,
}

/// A server and the credentials for it, which also apply to the others of its deployment.
pub(crate) struct Server {
    /// Only the address of Sentinels can have more than one.
    seeds: Vec<Endpoint>,
    /// The name under which the seeds monitor the primary.
    sentinel_name: Option<String>,
    user: Option<String>,
    password: Option<Password>,
    tls: Option<TlsConfig>,
    /// Ends the error of a server that asks for a password.
    login_advice: &'static str,
}

/// `redis[s][+sentinel]://[USER@]HOST:PORT[,HOST:PORT...][/NAME]`, or `HOST:PORT`.
pub(crate) struct ServerUrl {
    addresses: Vec<Address>,
    sentinel_name: Option<String>,
    pub(crate) wants_tls: bool,
}

impl ServerUrl {
    pub(crate) fn is_url(text: &str) -> bool {
        let scheme = text.split_once("://").map(|(scheme, _)| scheme);
        scheme.is_some_and(|scheme| SCHEMES.contains(&scheme))
    }

    pub(crate) fn has_tls_scheme(text: &str) -> bool {
        ServerUrl::is_url(text) && (text.starts_with("rediss") || text.starts_with("valkeys"))
    }

    pub(crate) fn parse(flag: &str, text: &str) -> Result<ServerUrl, ToolError> {
        let parts = text.split_once("://").filter(|_| ServerUrl::is_url(text));
        let (scheme, rest) = parts.unwrap_or(("", text));
        let wants_tls = ServerUrl::has_tls_scheme(text);
        if !scheme.ends_with("sentinel") {
            if rest
                .rsplit('@')
                .next()
                .is_some_and(|hosts| hosts.contains(','))
            {
                return Err(ToolError::usage(format!(
                    "{flag}: name one node; the others of its cluster are found through it"
                )));
            }
            return Ok(ServerUrl {
                addresses: vec![Address::parse(flag, rest)?],
                sentinel_name: None,
                wants_tls,
            });
        }
        let Some((hosts, name)) = rest.split_once('/').filter(|(_, name)| !name.is_empty()) else {
            return Err(ToolError::usage(format!(
                "{flag}: the primary's name is missing; expected {scheme}://HOST:PORT/NAME"
            )));
        };
        let addresses = hosts.split(',').map(|host| {
            let has_port = host
                .rsplit_once(':')
                .is_some_and(|(_, port)| !port.ends_with(']'));
            let mut address = Address::parse(flag, host)?;
            if !has_port {
                address.port = SENTINEL_PORT;
            }
            Ok(address)
        });
        Ok(ServerUrl {
            addresses: addresses.collect::<Result<_, ToolError>>()?,
            sentinel_name: Some(name.to_owned()),
            wants_tls,
        })
    }

    /// Identifies the deployment in a position file. It has no spaces.
    pub(crate) fn identity(&self) -> String {
        match &self.sentinel_name {
            Some(name) => format!("redis+sentinel:{}", name.replace(' ', "%20")),
            None => format!("redis://{}", self.addresses[0]),
        }
    }

    fn seeds(&self) -> Vec<Endpoint> {
        let endpoint = |address: &Address| Endpoint::Tcp {
            host: address.host.clone(),
            port: address.port,
        };
        self.addresses.iter().map(endpoint).collect()
    }

    pub(crate) fn into_server(
        self,
        password: Option<Password>,
        tls: Option<TlsConfig>,
        login_advice: &'static str,
    ) -> Server {
        Server {
            seeds: self.seeds(),
            user: self.addresses[0].user.clone(),
            sentinel_name: self.sentinel_name,
            password,
            tls,
            login_advice,
        }
    }
}

impl OwnFlags<'_> {
    pub(crate) fn wants_tls(&self, shared: &TargetOptions) -> bool {
        shared.wants_tls() || self.has_tls_url()
    }

    fn has_tls_url(&self) -> bool {
        self.address.is_some_and(ServerUrl::has_tls_scheme)
    }

    /// May prompt for a password. If `source_wants_tls` and this server does not, the TLS flags are
    /// meant for the source alone.
    pub(crate) fn resolve(
        &self,
        shared: &TargetOptions,
        source_wants_tls: bool,
    ) -> Result<Server, ToolError> {
        let mut defaults = Url::default();
        let url = self.address.map(|text| ServerUrl::parse(self.flag, text));
        let url = url.transpose()?;
        if let Some(url) = &url {
            let address = url.addresses[0].clone();
            defaults.tls = url.wants_tls;
            defaults.host = address.host;
            defaults.port = address.port;
            defaults.user = address.user;
        }
        let password = Password::find(self.password_file, self.password_variable)?;
        defaults.password = password.map(|Password(bytes)| bytes);
        let mut shared = shared.clone();
        if source_wants_tls && !self.wants_tls(&shared) {
            shared.tls = TlsOptions::default();
        }
        let (endpoint, login) = shared.resolve_or(defaults)?;
        let mut server = Server::new(endpoint, login)?;
        if let Some(url) = url {
            server.seeds = url.seeds();
            server.sentinel_name = url.sentinel_name;
        }
        Ok(server)
    }
}

impl Server {
    fn new(endpoint: Endpoint, login: Login) -> Result<Server, ToolError> {
        if login.db != 0 {
            return Err(ToolError::usage(
                "all databases are included, so remove --db, or the number at the end of the URL",
            ));
        }
        // The environment's password may be for another server. One that needs none accepts any
        // password for the default user, but refuses `AUTH` without a user.
        let default_user = login
            .is_password_from_environment
            .then(|| "default".to_owned());
        Ok(Server {
            seeds: vec![endpoint],
            sentinel_name: None,
            login_advice: HOW_TO_LOG_IN,
            user: login.user.or(default_user),
            password: login.password.map(Password),
            tls: login.tls,
        })
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.seeds[0]
    }

    pub(crate) fn seeds(&self) -> &[Endpoint] {
        &self.seeds
    }

    pub(crate) fn sentinel_name(&self) -> Option<&str> {
        self.sentinel_name.as_deref()
    }

    /// Connects and logs in. `role` names the server in errors.
    pub(crate) fn open_at(&self, role: &str, endpoint: &Endpoint) -> Result<Peer, ToolError> {
        let user = self.user.as_deref();
        let password = self.password.as_ref();
        let tls = self.tls.as_ref();
        let peer = Peer::open_at(role, endpoint, user, password, tls, self.login_advice)?;
        Ok(peer)
    }

    /// Connects to the address that the user gave, which may turn out to be a Sentinel's.
    pub(crate) fn open_first(&self, role: &str) -> Result<Peer, ToolError> {
        if self.sentinel_name.is_some() {
            let mut opened = self.seeds.iter().map(|seed| self.open_sentinel(seed));
            let first = opened.next().expect("there is a seed");
            return first.or_else(|error| opened.find_map(Result::ok).ok_or(error));
        }
        self.open_at(role, self.endpoint()).or_else(|error| {
            let has_own_login =
                self.password.is_some() || std::env::var_os(SENTINEL_PASSWORD).is_some();
            if has_own_login
                && let Ok(mut peer) = self.open_with_sentinel_password(self.endpoint())
                && peer.info("server").is_ok_and(|info| is_sentinel(&info))
            {
                return Ok(peer);
            }
            Err(error)
        })
    }

    /// A Sentinel has no password, one of its own, or that of the servers.
    pub(crate) fn open_sentinel(&self, endpoint: &Endpoint) -> Result<Peer, ToolError> {
        self.open_with_sentinel_password(endpoint)
            .or_else(|error| match self.password {
                Some(_) => self.open_at("Sentinel", endpoint).map_err(|_| error),
                None => Err(error),
            })
    }

    fn open_with_sentinel_password(&self, endpoint: &Endpoint) -> Result<Peer, ToolError> {
        let password = Password::find(None, SENTINEL_PASSWORD)?;
        let advice = format!("give its password in {SENTINEL_PASSWORD}");
        let tls = self.tls.as_ref();
        let peer = Peer::open_at("Sentinel", endpoint, None, password.as_ref(), tls, &advice)?;
        Ok(peer)
    }

    /// The parts of a server that is reached over TCP, or `None` for a Unix socket or Sentinels.
    pub(crate) fn into_tcp(mut self) -> Option<(Address, Option<Password>, Option<TlsConfig>)> {
        let (Endpoint::Tcp { host, port }, None) = (self.seeds.remove(0), self.sentinel_name)
        else {
            return None;
        };
        let user = self.user;
        Some((Address { host, port, user }, self.password, self.tls))
    }
}

/// The value of a field of `INFO`.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

pub(crate) fn is_sentinel(server_info: &str) -> bool {
    ["redis_mode", "server_mode"]
        .iter()
        .any(|name| field(server_info, name) == Some("sentinel"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_addresses_of_sentinels() {
        let url = ServerUrl::parse("--to", "rediss+sentinel://me@a,[::1],b:7/cache").unwrap();
        let seeds: Vec<String> = url.seeds().iter().map(ToString::to_string).collect();
        assert_eq!(seeds, ["a:26379", "[::1]:26379", "b:7"]);
        assert_eq!(url.addresses[0].user.as_deref(), Some("me"));
        assert!(url.wants_tls && url.sentinel_name.as_deref() == Some("cache"));
        for text in ["redis+sentinel://a:1", "redis://a:1/0", "redis://a:1,b:2"] {
            assert!(ServerUrl::parse("--to", text).is_err(), "{text}");
        }
    }
}
