//! Runs the state machine commands that involve several stores, on a thread of the server's
//! process.
//!
//! It sends each store its own request as the client's user, so the server authorizes, meters and
//! audits those as usual. The pool finds their groups and leaders. See
//! `docs/internals/versioned-store.md`.

mod admin;
mod history;
mod lists;
mod request;
mod stores;

use crate::caller::{Caller, Proof};
use crate::config::Config;
use crate::machines::bad_request;
use crate::pool::{Pool, PoolError};
use crate::tenants::Resource;
use request::Request;
use shards::share::{Limit, Tenant};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{future, io, thread};
use stores::Stores;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::{Args, Proto, Reply};

/// Commands in progress.
const COMMANDS: Limit = Limit::per_tenant(4096);
/// Non-blocking requests to stores in progress, each of which may return a page.
const STORE_REQUESTS: Limit = Limit::with_reserve(256, 128);

type Result<T> = std::result::Result<T, PoolError>;

/// The handle of the coordinator's thread.
pub struct Coordinator {
    runtime: Handle,
    pool: Pool,
    commands: Resource,
    store_requests: Resource,
    submitted: AtomicUsize,
}

impl Coordinator {
    /// Starts the thread. It connects to the server's internal socket when it gets its first
    /// command.
    ///
    /// # Errors
    /// If the thread or its runtime cannot be created.
    pub fn start(
        socket: impl Into<String>,
        secret: &str,
        is_replica_set: bool,
    ) -> io::Result<Coordinator> {
        let (http, grpc, takes_over, only_tls, collector, backups) = Default::default();
        let config = Config {
            door: socket.into(),
            secret: secret.to_owned(),
            http,
            grpc,
            takes_over,
            only_tls,
            collector,
            backups,
        };
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let pool = runtime.block_on(async { Pool::start(&config, is_replica_set) });
        let handle = runtime.handle().clone();
        thread::Builder::new()
            .name("coordinator".to_owned())
            .spawn(move || runtime.block_on(future::pending::<()>()))?;
        let commands = pool.tenants().resource("multi-store-commands", COMMANDS);
        let store_requests = pool.tenants().resource("store-requests", STORE_REQUESTS);
        Ok(Coordinator {
            runtime: handle,
            pool,
            commands,
            store_requests,
            submitted: AtomicUsize::new(0),
        })
    }

    /// Starts an admitted command in a namespace with `count` stores of its own. Dropping the
    /// result cancels a watch.
    pub fn submit(
        &self,
        user: Vec<u8>,
        address: &str,
        db: u16,
        count: u8,
        args: Args<'_>,
        respond: Box<dyn FnOnce(Vec<u8>) + Send>,
    ) -> oneshot::Sender<()> {
        let tenant = Tenant::User(user[..].into());
        let origin = address.parse().unwrap_or((Ipv4Addr::LOCALHOST, 0).into());
        let permit = self.commands.try_take(&tenant, 1);
        let request = Request::parse(args.iter_from(0));
        let pool = self.pool.clone();
        let requests = self.store_requests.clone();
        let number = self.submitted.fetch_add(1, Ordering::Relaxed);
        let (guard, cancelled) = oneshot::channel();
        let outcome = async move {
            let _permit = permit?;
            let user = String::from_utf8(user)
                .map_err(|_| bad_request("the user's name is not valid UTF-8"))?;
            // As for a certificate, the server takes the name without a password.
            let caller = Caller {
                origin,
                namespace: db.to_string(),
                proof: Proof::Certificate(user.into()),
                trace: None,
                until: Instant::now(),
            };
            run(
                Stores {
                    pool,
                    caller,
                    tenant,
                    requests,
                    count: count.into(),
                },
                request?,
                number,
                cancelled,
            )
            .await
        };
        self.runtime.spawn(async { respond(encode(outcome.await)) });
        guard
    }
}

async fn run(
    mut stores: Stores,
    request: Request,
    number: usize,
    cancelled: oneshot::Receiver<()>,
) -> Result<String> {
    if stores.count == 0 && matches!(request.name(), "SM.CONFIG" | "SM.DEFINE") {
        stores.claim(&request).await?;
    }
    match request.name() {
        _ if stores.count <= 1 => stores.ask_one(request.to(0)).await,
        "SM.CONFIG" | "SM.DEFINE" => admin::copy(&stores, &request).await,
        "SM.COMPACT" => admin::compact(&stores, request).await,
        "SM.FLUSH" => admin::flush(&stores, &request).await,
        "SM.STATUS" => admin::status(&stores, &request).await,
        "SM.COUNTS" => lists::counts(&stores, &request).await,
        "SM.LIST" => lists::instances(&stores, request).await,
        "SM.MACHINES" => lists::machines(&stores, &request).await,
        "SM.LOG" => history::log(&stores, request).await,
        "SM.WATCH" => tokio::select! {
            page = history::watch(&stores, request) => page,
            _ = cancelled => Err(PoolError::Lost),
        },
        // A create without an ID or a key, which is the only command here that is not safe to
        // repeat.
        _ => stores
            .ask_one(request.to(scatter(number) % stores.count))
            .await
            .map_err(|error| match error {
                PoolError::Late | PoolError::Lost => PoolError::Refused(format!("UNKNOWN {error}")),
                error => error,
            }),
    }
}

/// Hashes a command's number, so that a regular mix of commands does not favor some stores.
fn scatter(number: usize) -> usize {
    twox_hash::XxHash3_64::oneshot(&number.to_le_bytes()) as usize
}

fn encode(outcome: Result<String>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut reply = Reply::new(&mut bytes, Proto::Resp2);
    match outcome {
        Ok(json) => reply.bulk(json.as_bytes()),
        Err(PoolError::Refused(error)) => reply.error(&error),
        Err(PoolError::Large) => {
            reply.error("TOOLARGE the stores' pages exceed 128 MiB together; lower the LIMIT")
        }
        Err(error) => reply.error(&format!("TRYAGAIN {error}")),
    }
    bytes
}
