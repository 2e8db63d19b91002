//! A blocking gRPC client for the calls of etcd that an import needs. It writes nothing.

use super::Failure;
use crate::ToolError;
use bytes::Bytes;
use client::{TlsConfig, TlsOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use gateway::etcd_messages as pb;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::http::uri::{PathAndQuery, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use upstream::{Address, Password};

const DEFAULT_PORT: u16 = 2379;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const KEEPALIVE: Duration = Duration::from_secs(15);
/// How long a watch waits before the caller can do other work.
const WATCH_WAIT: Duration = Duration::from_millis(200);

const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// etcd counts the rest of the range for every page, so pages should be few. Their size is
/// estimated from the previous one.
const PAGE_BYTES: usize = 16 << 20;
const PAGE_KEYS_MIN: usize = 64;
const PAGE_KEYS_MAX: usize = 20_000;
const CONCURRENT_CALLS: usize = 64;
/// For a lease that has ended. The watch will report the deletion of its keys.
const ENDED_TTL_SECONDS: i64 = 2;
/// As a key, the first one. As the end of a range, none.
const ALL: Bytes = Bytes::from_static(b"\0");

/// The members of an etcd cluster, and how to log in.
pub(super) struct SourceAddress {
    members: Vec<Address>,
    tls: Option<TlsConfig>,
    login: Option<pb::AuthenticateRequest>,
}

impl SourceAddress {
    /// Parses `etcd[s]://[USER@]HOST[:PORT][,HOST[:PORT]]...`.
    pub(super) fn parse(
        url: &str,
        tls: &TlsOptions,
        password: Option<Password>,
    ) -> Result<SourceAddress, ToolError> {
        let (scheme, members) = url.split_once("://").unwrap_or_default();
        if members.trim_end_matches('/').contains('/') {
            return Err(ToolError::usage(
                "SOURCE: a prefix cannot be selected, because revisions belong to all keys \
                 together",
            ));
        }
        let parse = |member: &str| {
            let address = Address::parse("SOURCE", member)
                .map_err(|error| ToolError::usage(error.text.replace("redis[s]", "etcd[s]")))?;
            Ok(
                if member
                    .trim_end_matches('/')
                    .ends_with(&format!(":{}", address.port))
                {
                    address
                } else {
                    Address {
                        port: DEFAULT_PORT,
                        ..address
                    }
                },
            )
        };
        let members = members
            .split(',')
            .map(parse)
            .collect::<Result<Vec<Address>, ToolError>>()?;
        let login = match (members[0].user.clone(), password) {
            (Some(name), Some(Password(password))) => Some(pb::AuthenticateRequest {
                name,
                password: String::from_utf8_lossy(&password).into(),
            }),
            (None, None) => None,
            _ => {
                return Err(ToolError::usage(
                    "etcd needs both a user, as in etcd://USER@HOST, and --from-password-file, or \
                     neither",
                ));
            }
        };
        let tls = if scheme == "etcds" || tls.tls {
            tls.resolve(true)
                .map_err(|error| ToolError::usage(error.to_string()))?
        } else {
            None
        };
        Ok(SourceAddress {
            members,
            tls,
            login,
        })
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }
}

/// A connection to one member.
pub(super) struct Source {
    runtime: Runtime,
    sender: SendRequest<Body>,
    origin: Uri,
    token: Option<AsciiMetadataValue>,
    has_answered: bool,
}

/// A position in all keys at one revision.
pub(super) struct Pages(Option<pb::RangeRequest>);

pub(super) struct Watch {
    responses: Streaming<pb::WatchResponse>,
    /// Those of an unfinished response.
    events: Vec<pb::Event>,
}

impl Source {
    /// Uses the first member that answers.
    pub(super) fn connect(address: &SourceAddress) -> Result<Source, Failure> {
        let mut problems = Vec::new();
        for member in &address.members {
            match Source::connect_to(member, address) {
                Err(Failure::Transient(problem)) => problems.push(problem),
                outcome => return outcome,
            }
        }
        Err(Failure::Transient(problems.join("; ")))
    }

    fn connect_to(member: &Address, address: &SourceAddress) -> Result<Source, Failure> {
        let open = || -> Result<Source, Box<dyn Error>> {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()?;
            let sender = runtime.block_on(async {
                timeout(CONNECT_TIMEOUT, dial(member, address.tls.as_ref())).await
            })??;
            let origin = format!(
                "{}://{member}",
                if address.uses_tls() { "https" } else { "http" }
            )
            .parse()?;
            Ok(Source {
                runtime,
                sender,
                origin,
                token: None,
                has_answered: false,
            })
        };
        let mut source = open().map_err(|error| {
            Failure::Transient(format!("cannot connect to etcd at {member}: {error}"))
        })?;
        if let Some(login) = &address.login {
            let response: pb::AuthenticateResponse =
                source.wait(source.call("/etcdserverpb.Auth/Authenticate", login.clone()))?;
            source.token = response.token.parse().ok();
        }
        source.status().map(|_| Source {
            has_answered: true,
            ..source
        })
    }

    /// The cluster's ID and its latest revision.
    pub(super) fn status(&self) -> Result<pb::ResponseHeader, Failure> {
        let response = self.wait(self.range(pb::RangeRequest {
            key: ALL,
            count_only: true,
            ..Default::default()
        }))?;
        Ok(response.header.unwrap_or_default())
    }

    pub(super) fn pages(&self, revision: i64) -> Pages {
        Pages(Some(pb::RangeRequest {
            key: ALL,
            range_end: ALL,
            revision,
            limit: PAGE_KEYS_MIN as i64,
            ..Default::default()
        }))
    }

    pub(super) fn key_count(&self, revision: i64) -> Result<u64, Failure> {
        let response = self.wait(self.range(pb::RangeRequest {
            key: ALL,
            range_end: ALL,
            revision,
            count_only: true,
            ..Default::default()
        }))?;
        Ok(response.count.unsigned_abs())
    }

    /// The first page may be empty.
    pub(super) fn next_page(
        &self,
        Pages(next): &mut Pages,
    ) -> Result<Option<Vec<pb::KeyValue>>, Failure> {
        let Some(request) = next.take() else {
            return Ok(None);
        };
        let pb::RangeResponse { kvs, more, .. } = self.wait(async {
            match self.range(request.clone()).await {
                // These keys are much larger than the previous ones.
                Err(status)
                    if matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted) =>
                {
                    self.range(pb::RangeRequest {
                        limit: PAGE_KEYS_MIN as i64,
                        ..request.clone()
                    })
                    .await
                }
                outcome => outcome,
            }
        })?;
        let bytes: usize = kvs
            .iter()
            .map(|entry| entry.key.len() + entry.value.len())
            .sum();
        let limit =
            (PAGE_BYTES * kvs.len() / bytes.max(1)).clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX) as i64;
        *next = kvs.last().filter(|_| more).map(|last| pb::RangeRequest {
            key: [&last.key[..], &ALL].concat().into(),
            limit,
            ..request
        });
        Ok(Some(kvs))
    }

    pub(super) fn leases(&self) -> Result<BTreeSet<i64>, Failure> {
        let response: pb::LeaseLeasesResponse =
            self.wait(self.call("/etcdserverpb.Lease/LeaseLeases", pb::LeaseLeasesRequest {}))?;
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }

    pub(super) fn granted_ttls_ms(&self, ids: &[i64]) -> Result<Vec<i64>, Failure> {
        let granted = async |id: &i64| {
            let request = pb::LeaseTimeToLiveRequest {
                id: *id,
                keys: false,
            };
            let response: pb::LeaseTimeToLiveResponse = self
                .call("/etcdserverpb.Lease/LeaseTimeToLive", request)
                .await?;
            Ok(if response.granted_ttl > 0 {
                response.granted_ttl
            } else {
                ENDED_TTL_SECONDS
            }
            .saturating_mul(1000))
        };
        self.wait(
            stream::iter(ids)
                .map(granted)
                .buffered(CONCURRENT_CALLS)
                .try_collect(),
        )
    }

    pub(super) fn watch(&self, start_revision: i64) -> Result<Watch, Failure> {
        let create = pb::WatchCreateRequest {
            key: ALL,
            range_end: ALL,
            start_revision,
            fragment: true,
            ..Default::default()
        };
        let request = pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
        };
        let responses = self.wait(self.open(
            "/etcdserverpb.Watch/Watch",
            stream::iter([request]).chain(stream::pending()),
        ))?;
        Ok(Watch {
            responses,
            events: Vec::new(),
        })
    }

    /// The events of whole revisions, or none after a short wait.
    pub(super) fn next_events(&self, watch: &mut Watch) -> Result<Vec<pb::Event>, Failure> {
        let Some(response) = self.wait(async {
            timeout(WATCH_WAIT, watch.responses.message())
                .await
                .ok()
                .transpose()
        })?
        else {
            return Ok(Vec::new());
        };
        match response {
            Some(response) if response.compact_revision > 0 => Err(compacted()),
            Some(response) if !response.canceled => {
                watch.events.extend(response.events);
                Ok(if response.fragment {
                    Vec::new()
                } else {
                    std::mem::take(&mut watch.events)
                })
            }
            ended => Err(Failure::Transient(format!(
                "etcd ended the watch: {}",
                ended.unwrap_or_default().cancel_reason
            ))),
        }
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.call("/etcdserverpb.KV/Range", request).await
    }

    async fn call<Q, R>(&self, path: &'static str, request: Q) -> Result<R, Status>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let mut responses = timeout(CALL_TIMEOUT, self.open(path, stream::iter([request])))
            .await
            .map_err(timed_out)??;
        let response = timeout(CALL_TIMEOUT, responses.message())
            .await
            .map_err(timed_out)??;
        response.ok_or_else(|| Status::internal("the response is missing"))
    }

    async fn open<Q, R>(
        &self,
        path: &'static str,
        requests: impl stream::Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<R>, Status>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let mut request = tonic::Request::new(requests);
        // A member without a leader would otherwise stall the watch without an error.
        request
            .metadata_mut()
            .insert("hasleader", AsciiMetadataValue::from_static("true"));
        self.token
            .clone()
            .and_then(|token| request.metadata_mut().insert("token", token));
        let transport = tower::service_fn(|request| self.sender.clone().send_request(request));
        let mut client = tonic::client::Grpc::with_origin(transport, self.origin.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok(client
            .streaming(
                request,
                PathAndQuery::from_static(path),
                ProstCodec::default(),
            )
            .await?
            .into_inner())
    }

    fn wait<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
        self.runtime.block_on(call).map_err(|status| {
            let root_cause =
                std::iter::successors(status.source(), |error| (*error).source()).last();
            let why = format!(
                "etcd at {}: {}",
                self.origin,
                root_cause.map_or_else(|| status.message().to_owned(), ToString::to_string)
            );
            match status.code() {
                _ if status.message().contains("has been compacted") => compacted(),
                Code::InvalidArgument
                | Code::PermissionDenied
                | Code::FailedPrecondition
                | Code::Unimplemented => Failure::Fatal(ToolError::new(why)),
                _ if root_cause.is_some()
                    && !self.has_answered
                    && self.origin.scheme_str() == Some("http") =>
                {
                    Failure::Transient(format!("{why} (if it uses TLS, write etcds://)"))
                }
                _ if root_cause.is_some() && !self.has_answered => Failure::Transient(format!(
                    "{why} (if it requires a client certificate, pass --cert and --key)"
                )),
                _ => Failure::Transient(why),
            }
        })
    }
}

fn compacted() -> Failure {
    Failure::Outdated("the source has compacted revisions that the import still needs".to_owned())
}

fn timed_out(_: tokio::time::error::Elapsed) -> Status {
    Status::deadline_exceeded("timed out")
}

async fn dial(
    member: &Address,
    tls: Option<&TlsConfig>,
) -> Result<SendRequest<Body>, Box<dyn Error>> {
    let socket = TcpStream::connect((member.host.as_str(), member.port)).await?;
    socket.set_nodelay(true)?;
    let Some(tls) = tls else {
        return Ok(handshake(socket).await?);
    };
    let (mut config, name) = tls.for_host(&member.host)?;
    std::sync::Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".to_vec()];
    Ok(handshake(
        tokio_rustls::TlsConnector::from(config)
            .connect(name, socket)
            .await?,
    )
    .await?)
}

async fn handshake(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> hyper::Result<SendRequest<Body>> {
    let mut builder = Builder::new(TokioExecutor::new());
    let (sender, connection) = builder
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE)
        .handshake(TokioIo::new(socket))
        .await?;
    tokio::spawn(connection);
    Ok(sender)
}
