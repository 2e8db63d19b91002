//! Accepts connections, detects TLS, and enforces connection limits and timeouts.

use crate::caller::TlsInfo;
use crate::certificates::{Certificates, Tls};
use axum::Router;
use axum::extract::{ConnectInfo, Extension};
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tower::Layer;

/// Maximum connections per listener. Further connections wait in the accept queue.
const CONNECTIONS_MAX: usize = 1024;

/// Timeout for the TLS handshake, for request headers and for idle connections.
const HEAD_WITHIN: Duration = Duration::from_secs(30);

/// How long a client may leave output unread before it is disconnected.
const STUCK_MAX: Duration = Duration::from_secs(60);

/// Maximum concurrent HTTP/2 streams per connection.
const STREAMS_MAX: u32 = 64;

/// Delay after a failed accept, such as when file descriptors run out.
const PAUSE: Duration = Duration::from_millis(100);

/// First byte of a TLS handshake. No HTTP request starts with it.
const HANDSHAKE: u8 = 0x16;

/// Router and protocol settings shared by a listener's connections.
pub(crate) struct Endpoint {
    router: Router,
    certificates: Arc<Certificates>,
    /// Whether plaintext connections are rejected.
    only_tls: bool,
    http: Builder<TokioExecutor>,
}

/// A connection after TLS detection.
enum Opened {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>, TlsInfo),
}

/// The accept loop.
pub(crate) async fn serve(listener: TcpListener, endpoint: Arc<Endpoint>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = places.clone().acquire_owned().await.expect("it is never closed");
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let socket = socket2::SockRef::from(&stream);
        // Both options are best effort.
        let _ = stream.set_nodelay(true).and_then(|()| socket.set_tcp_user_timeout(Some(STUCK_MAX)));
        let endpoint = endpoint.clone();
        tokio::spawn(async move {
            endpoint.converse(stream, peer).await;
            drop(place);
        });
    }
}

impl Endpoint {
    pub(crate) fn new(router: Router, certificates: Arc<Certificates>, only_tls: bool) -> Endpoint {
        let mut http = Builder::new(TokioExecutor::new());
        http.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_WITHIN);
        http.http2().timer(TokioTimer::new()).keep_alive_interval(HEAD_WITHIN).max_concurrent_streams(STREAMS_MAX);
        Endpoint { router, certificates, only_tls, http }
    }

    async fn converse(&self, stream: TcpStream, peer: SocketAddr) {
        match timeout(HEAD_WITHIN, self.open(stream)).await {
            Ok(Some(Opened::Plain(stream))) => self.answer(stream, peer, TlsInfo::default()).await,
            Ok(Some(Opened::Tls(stream, shown))) => self.answer(*stream, peer, shown).await,
            Ok(None) | Err(_) => {}
        }
    }

    /// Detects TLS and completes the handshake. Returns `None` if the connection is rejected.
    async fn open(&self, stream: TcpStream) -> Option<Opened> {
        let mut first = [0];
        let has_spoken = stream.peek(&mut first).await.ok()? > 0;
        if !has_spoken || first[0] != HANDSHAKE {
            return (has_spoken && !self.only_tls).then_some(Opened::Plain(stream));
        }
        let Tls { config, user_of } = self.certificates.newest().await?;
        let peer = stream.peer_addr().ok()?;
        let stream = TlsAcceptor::from(config).accept(stream).await.map_err(|error| log_tls_failure(peer, error)).ok()?;
        let shown = stream.get_ref().1.peer_certificates().and_then(|certificates| certificates.first());
        let user = user_of.zip(shown).and_then(|(user_of, certificate)| user_of(certificate)).map(Arc::from);
        Some(Opened::Tls(Box::new(stream), TlsInfo { is_tls: true, user }))
    }

    /// Serves HTTP/1.1 or HTTP/2.
    async fn answer(&self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, peer: SocketAddr, shown: TlsInfo) {
        let service = TowerToHyperService::new(Extension(ConnectInfo(peer)).layer(Extension(shown).layer(self.router.clone())));
        let has_asked = Arc::new(AtomicBool::new(false));
        let asked = has_asked.clone();
        let service = service_fn(move |request| {
            asked.store(true, Relaxed);
            service.call(request)
        });
        let mut served = pin!(self.http.serve_connection(TokioIo::new(stream), service));
        // Hyper applies no timeout until it has detected the HTTP version.
        if timeout(HEAD_WITHIN, &mut served).await.is_err() && has_asked.load(Relaxed) {
            let _ = served.await;
        }
    }
}

/// Logs the cause of a failed handshake, at most once per second.
fn log_tls_failure(peer: SocketAddr, error: std::io::Error) {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    if let client::Error::Tls(error) = error.into()
        && let Ok(mut last) = LAST.try_lock()
        && last.is_none_or(|last| last.elapsed() >= Duration::from_secs(1))
    {
        *last = Some(Instant::now());
        tracing::warn!(%peer, "TLS connection to the gateway failed: {}", client::certificate::explain(&error));
    }
}
