//! The gateway: HTTP and gRPC for a server's keys and its operators.
//!
//! It runs in a process of its own beside the server, so that nothing that happens here touches the cores: a flood fills its own queues, a
//! defect ends it, and the server starts it again. To the cores it is a client like any other. It speaks RESP through a door that only it can
//! open, and says before each request for whom it asks: whether that one may is decided there, and nowhere here.
//!
//! One thread does everything: a processor is the most that it can take from the cores.

#![forbid(unsafe_code)]

mod answer;
pub mod backups;
mod body_timeout;
pub mod caller;
mod certificates;
mod compat;
pub mod config;
mod connection;
mod grpc;
mod http;
mod listener;
pub mod pool;
mod scan;
mod traces;

#[doc(hidden)]
pub use compat::*;

pub use caller::{Caller, Proof};
pub use certificates::{Certify, Tls};
pub use config::{Collector, Config, Listening};
pub use pool::{Pool, PoolError};

use backups::Backups;
use certificates::Certificates;
use listener::Face;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Connections that may wait to be accepted.
const BACKLOG: i32 = 1024;

/// Why the gateway does not run.
#[derive(Debug)]
pub enum Failure {
    /// The runtime could not be made.
    Runtime(io::Error),
    /// An address could not be listened on.
    Listen(SocketAddr, io::Error),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Failure::Runtime(error) => write!(f, "cannot start: {error}"),
            Failure::Listen(addr, error) => write!(f, "cannot listen on {addr}: {error}"),
        }
    }
}

impl std::error::Error for Failure {}

/// Serves until `until_orphaned` returns, which has a thread of its own to wait for the end of whoever started this process. `certify` reads certificates, `tell` hears the addresses that were
/// taken.
///
/// # Errors
/// If it cannot begin to serve.
pub fn run(
    plan: Config,
    until_orphaned: impl FnOnce() + Send + 'static,
    certify: Certify,
    tell: impl FnOnce(&Listening),
) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::Runtime)?;
    runtime.block_on(async {
        let shards = Pool::connect(&plan);
        if let Some(collector) = plan.collector.clone() {
            tokio::spawn(traces::export(shards.clone(), collector));
        }
        let certificates = Arc::new(Certificates::new(shards.clone(), certify));
        let face = |router| Arc::new(Face::new(router, certificates.clone(), plan.only_tls));
        let http = listen(&plan.http, plan.takes_over, &face(http::router(shards.clone(), Backups::new(plan.backups.clone()))))?;
        let listening = Listening { http, grpc: listen(&plan.grpc, plan.takes_over, &face(grpc::router(shards)))? };
        tell(&listening);
        end_of(until_orphaned).await;
        Ok(())
    })
}

/// Begins to serve all of these addresses. Where they are.
fn listen(wanted: &[SocketAddr], takes_over: bool, face: &Arc<Face>) -> Result<Vec<SocketAddr>, Failure> {
    let mut taken: Vec<SocketAddr> = Vec::new();
    for addr in wanted {
        // The first tells which port it is, if any would do.
        let addr = SocketAddr::new(addr.ip(), taken.first().map_or(addr.port(), SocketAddr::port));
        let listener = bind(addr, takes_over).map_err(|error| Failure::Listen(addr, error))?;
        taken.push(listener.local_addr().map_err(|error| Failure::Listen(addr, error))?);
        tokio::spawn(listener::serve(listener, face.clone()));
    }
    Ok(taken)
}

/// Each family by itself, so that `0.0.0.0` and `::` go side by side, as the cores have them. The port is shared with the gateway that
/// takes over from this one, and with nobody else: only if we take over may there be another.
fn bind(addr: SocketAddr, takes_over: bool) -> io::Result<TcpListener> {
    let open = |shares: bool| {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
        if addr.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(shares)?;
        socket.bind(&addr.into())?;
        Ok::<_, io::Error>(socket)
    };
    if !takes_over && addr.port() != 0 {
        drop(open(false)?);
    }
    let socket = open(true)?;
    socket.set_nonblocking(true)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Lets something wait that blocks, and waits for it.
async fn end_of(wait: impl FnOnce() + Send + 'static) {
    let (gone, is_gone) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || {
        wait();
        drop(gone);
    });
    let _ = is_gone.await;
}
