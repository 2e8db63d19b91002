//! Chooses one of the URL's hosts, negotiates TLS and authenticates.

use super::channel_binding::end_point_hash;
use super::config::{AuthMethod, ChannelBinding, Config, Host, Session};
use super::connection::{Connection, io_error};
use crate::error::{Error, Result};
use crate::stream::Stream;
use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    self, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::backend::{AuthenticationSaslBody, Message};
use postgres_protocol::message::frontend;
use std::hash::{BuildHasher, RandomState};
use std::io::Read;

/// Names and values of run-time settings, for the startup message. A pooler refuses most.
pub(super) type Settings<'a> = &'a [(&'a str, &'a str)];

/// Tries the next host after an outage or the wrong kind of session, but not after a refused login.
pub(super) fn open(config: &Config, settings: Settings<'_>) -> Result<Connection> {
    let mut hosts: Vec<_> = config.hosts.iter().collect();
    if config.balances_hosts {
        let random = RandomState::new();
        hosts.sort_by_key(|host| random.hash_one(host.to_string()));
    }
    let passes = match config.session {
        Session::PreferStandby => vec![Session::Standby, Session::Any],
        session => vec![session],
    };
    let mut causes = Vec::new();
    for session in passes {
        for host in &hosts {
            let opened = open_host(config, host, settings)
                .and_then(|connection| check_session(connection, session));
            match opened.map_err(|error| error.about(format!("PostgreSQL at {host}"))) {
                Err(Error::Transient(cause)) => causes.push(cause),
                result => return result,
            }
        }
    }
    Err(Error::Transient(causes.join("; ")))
}

fn check_session(mut connection: Connection, wanted: Session) -> Result<Connection> {
    if wanted == Session::Any {
        return Ok(connection);
    }
    let query = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::bool";
    let [is_standby, is_read_only] = connection.query_one(query, &[])?.map(|value| value == "t");
    let problem = match wanted {
        Session::Primary if is_standby => "it is a standby",
        Session::Standby if !is_standby => "it is not a standby",
        Session::ReadWrite if is_read_only => "it is read-only",
        Session::ReadOnly if !is_read_only => "it is not read-only",
        _ => return Ok(connection),
    };
    Err(Error::Transient(problem.into()))
}

fn open_host(config: &Config, host: &Host, settings: Settings<'_>) -> Result<Connection> {
    let attempts = config.tls_attempts(host);
    let result = match (log_in(config, host, attempts[0], settings), attempts.get(1)) {
        (Err(Error::Fatal(first)), Some(&uses_tls)) => {
            let second = log_in(config, host, uses_tls, settings);
            second.map_err(|error| error.about(format!("{first}; at the second attempt")))
        }
        (result, _) => result,
    };
    config.password.judge_login(result)
}

fn log_in(
    config: &Config,
    host: &Host,
    uses_tls: bool,
    settings: Settings<'_>,
) -> Result<Connection> {
    let mut stream = match host.socket_path() {
        Some(path) => Stream::connect_unix(&path, config.connect_timeout)?,
        None => Stream::connect(&host.dialed(), config.connect_timeout, &config.keepalive)?,
    };
    if uses_tls {
        start_tls(&mut stream, config, host)?;
    }
    let login = Login {
        config,
        host,
        is_private: uses_tls || host.socket_path().is_some(),
        certificate_hash: stream
            .server_certificate()
            .filter(|_| config.channel_binding != ChannelBinding::Disable)
            .and_then(end_point_hash),
    };
    let mut startup = vec![
        ("user", config.user.as_str()),
        ("database", &config.database),
        ("application_name", &config.application_name),
        ("client_encoding", "UTF8"),
    ];
    startup.extend(
        config
            .options
            .as_deref()
            .map(|options| ("options", options)),
    );
    startup.extend(settings);
    let mut connection = Connection::new(stream);
    connection.send(|out| frontend::startup_message(startup, out))?;
    login.authenticate(&mut connection)?;
    connection.finish_startup()?;
    Ok(connection)
}

fn start_tls(stream: &mut Stream, config: &Config, host: &Host) -> Result<()> {
    let mut tls = config.tls.reload()?;
    if config.is_tls_direct {
        tls.alpn_protocols.push(b"postgresql".into());
    } else {
        let mut request = BytesMut::new();
        let mut answer = [0];
        frontend::ssl_request(&mut request);
        stream.send(&request)?;
        // Exactly one byte, so that no plaintext is mistaken for data from the TLS session.
        stream.read_exact(&mut answer)?;
        if answer != *b"S" {
            return Err(Error::Fatal(
                "the server does not offer TLS; add ?sslmode=disable to connect without it".into(),
            ));
        }
    }
    Ok(stream.start_tls(tls, &host.address.host)?)
}

struct Login<'a> {
    config: &'a Config,
    host: &'a Host,
    /// Whether a password may be sent as it is.
    is_private: bool,
    /// `None` if channel binding is impossible or disabled.
    certificate_hash: Option<Vec<u8>>,
}

impl Login<'_> {
    fn authenticate(self, connection: &mut Connection) -> Result<()> {
        let request = connection.receive()?;
        let method = match request {
            Message::AuthenticationOk => AuthMethod::None,
            Message::AuthenticationCleartextPassword => AuthMethod::Password,
            Message::AuthenticationMd5Password(_) => AuthMethod::Md5,
            Message::AuthenticationSasl(_) => AuthMethod::Scram,
            _ => AuthMethod::Unsupported,
        };
        if !self.config.auth_methods.contains(&method) {
            return Err(refused(
                "asks for a method that require_auth does not allow",
            ));
        }
        if method != AuthMethod::Scram {
            self.check_binding_is_optional()?;
        }
        match request {
            Message::AuthenticationOk => return Ok(()),
            Message::AuthenticationCleartextPassword if self.is_private => {
                let password = self.password()?;
                connection.send(|out| frontend::password_message(&password, out))?;
            }
            Message::AuthenticationMd5Password(body) => {
                let hash = md5_hash(self.config.user.as_bytes(), &self.password()?, body.salt());
                connection.send(|out| frontend::password_message(hash.as_bytes(), out))?;
            }
            Message::AuthenticationSasl(body) => self.scram(connection, &body)?,
            _ => {
                return Err(refused(
                    "asks for an unsupported authentication method; use scram-sha-256, md5, cert, \
                     or password with TLS",
                ));
            }
        }
        match connection.receive()? {
            Message::AuthenticationOk => Ok(()),
            _ => Err(incomplete()),
        }
    }

    fn scram(&self, connection: &mut Connection, offer: &AuthenticationSaslBody) -> Result<()> {
        let offers_binding = offer
            .mechanisms()
            .any(|name| Ok(name == SCRAM_SHA_256_PLUS));
        let (mechanism, binding) = match (&self.certificate_hash, offers_binding?) {
            (Some(hash), true) => (
                SCRAM_SHA_256_PLUS,
                sasl::ChannelBinding::tls_server_end_point(hash.clone()),
            ),
            // This lets the server detect that its offer was removed on the way.
            (Some(_), false) => (SCRAM_SHA_256, sasl::ChannelBinding::unrequested()),
            (None, _) => (SCRAM_SHA_256, sasl::ChannelBinding::unsupported()),
        };
        if mechanism != SCRAM_SHA_256_PLUS {
            self.check_binding_is_optional()?;
        }
        let mut scram = ScramSha256::new(&self.password()?, binding);
        connection.send(|out| frontend::sasl_initial_response(mechanism, scram.message(), out))?;
        let Message::AuthenticationSaslContinue(body) = connection.receive()? else {
            return Err(incomplete());
        };
        scram.update(body.data()).map_err(io_error)?;
        connection.send(|out| frontend::sasl_response(scram.message(), out))?;
        let Message::AuthenticationSaslFinal(body) = connection.receive()? else {
            return Err(incomplete());
        };
        scram.finish(body.data()).map_err(io_error)
    }

    fn check_binding_is_optional(&self) -> Result<()> {
        if self.config.channel_binding == ChannelBinding::Require {
            return Err(refused(
                "cannot meet channel_binding=require, which needs SCRAM, TLS and a certificate \
                 with an RSA or ECDSA signature",
            ));
        }
        Ok(())
    }

    fn password(&self) -> Result<Vec<u8>> {
        let missing = || refused("requires a password: use --postgres-password-file or PGPASSWORD");
        let password = self.config.password_for(self.host)?;
        password.map(String::into_bytes).ok_or_else(missing)
    }
}

fn refused(predicate: &str) -> Error {
    Error::Fatal(format!("the server {predicate}"))
}

fn incomplete() -> Error {
    refused("did not complete the authentication")
}
