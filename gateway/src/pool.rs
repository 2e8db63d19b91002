//! Connection pool: encodes a client's commands, and chooses their route and the kind of
//! connection.

use crate::answer;
use crate::caller::{Caller, Proof};
use crate::config::Config;
use crate::connection::{Route, Target};
use crate::dedicated::{Dedicated, Exclusive};
use crate::forward;
use crate::queue::Queue;
use crate::routing::{COORDINATION_STORE, MAP_TTL, PartitionMap, Router};
use crate::tenants::{Resource, Tenants};
use shards::share::{Limit, Permit, Tenant};
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use wire::slot::Slot;
use wire::{Code, ServerError, Value, put_request};

/// Calls on dedicated connections.
const DEDICATED_CALLS: Limit = Limit::per_tenant(4096);

/// A larger call takes a dedicated connection. It could exceed `proto-max-bulk-len` or
/// `client-query-buffer-limit`, which are at least 1 MiB, and the server would then close the
/// connection.
const SHARED_CALL_BYTES_MAX: usize = 256 * 1024;

/// A tenant's connections to any core. A slow command delays only the calls behind it on the same
/// connection.
const CONNECTIONS: usize = 8;

/// A tenant's connections to a particular core.
const CORE_CONNECTIONS: usize = 2;

/// Default request timeout.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Handle to the connection pool. Cheap to clone.
#[derive(Clone)]
pub struct Pool {
    queue: Arc<Queue>,
    shared: Arc<Shared>,
    /// A dedicated connection that is paid for; see [`Pool::reserve_dedicated`].
    reserved: Option<Arc<Permit>>,
    /// The node that commands about one node run on; see [`Pool::on_node`].
    node: Route,
}

/// State common to all routes.
struct Shared {
    /// A separate queue for the gateway's own commands, so that client load cannot make a liveness
    /// probe fail.
    own: Queue,
    /// In a replica set, the queue for clients' commands about this node.
    local: Option<Queue>,
    /// The queues for particular cores and groups.
    routes: Mutex<HashMap<Route, Arc<Queue>>>,
    router: Router,
    dedicated: Dedicated,
    dedicated_calls: Resource,
    tenants: Tenants,
}

/// A client's commands, behind the `preamble` commands that identify it.
struct Encoded {
    bytes: Vec<u8>,
    preamble: usize,
    preamble_bytes: usize,
}

impl Encoded {
    /// For a dedicated connection. It counts toward `maxclients`, so the server charges it to the
    /// caller too.
    fn reserving(mut self) -> Encoded {
        let mut reserve = Vec::new();
        put_request(&mut reserve, &[b"GATEWAY", b"RESERVE"]);
        let preamble_bytes = self.preamble_bytes + reserve.len();
        self.bytes
            .splice(self.preamble_bytes..self.preamble_bytes, reserve);
        Encoded {
            bytes: self.bytes,
            preamble: self.preamble + 1,
            preamble_bytes,
        }
    }
}

/// Encoded commands from one client, and the number of replies to expect.
pub(crate) struct Call {
    pub(crate) bytes: Vec<u8>,
    pub(crate) replies: usize,
    pub(crate) answer: oneshot::Sender<Result<Vec<Value>, PoolError>>,
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PoolError {
    /// An error reply from the server, starting with its prefix.
    Refused(String),
    /// The queue was full. The command was not sent.
    Busy,
    /// The call timed out. The command may have run.
    Late,
    /// The connection was lost. The command may have run.
    Lost,
    /// The server is unreachable. The command was not sent.
    Away,
    /// The command ran, but its reply exceeds the size limit.
    Large,
    /// The command ran, but its reply has an unexpected type.
    Odd,
}

impl fmt::Display for PoolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PoolError::Refused(why) => why,
            PoolError::Busy => "too many pending requests; the request was not executed",
            PoolError::Late => {
                "timed out waiting for the server; the request may have been executed"
            }
            PoolError::Lost => {
                "lost the connection to the server; the request may have been executed"
            }
            PoolError::Away => "the server is unreachable; the request was not executed",
            PoolError::Large => {
                "the reply is too large for the gateway; request less data or use RESP"
            }
            PoolError::Odd => "unexpected reply from the server",
        })
    }
}

impl std::error::Error for PoolError {}

impl PoolError {
    /// The first word of an error reply, such as `NOPERM`; empty for other errors.
    pub fn code(&self) -> &str {
        match self {
            PoolError::Refused(why) => wire::error::split(why).0,
            _ => "",
        }
    }

    /// The code of an error reply; [`Code::Other`] for other errors.
    pub(crate) fn server_code(&self) -> Code {
        match self {
            PoolError::Refused(why) => Code::of(why),
            _ => Code::Other,
        }
    }

    /// `None` unless this is an error reply.
    pub(crate) fn server_error(&self) -> Option<ServerError<'_>> {
        match self {
            PoolError::Refused(why) => Some(ServerError::parse(why)),
            _ => None,
        }
    }

    /// Whether the cause is temporary, so that an idempotent call is worth repeating.
    pub fn is_transient(&self) -> bool {
        match self {
            PoolError::Refused(why) => matches!(
                Code::of(why),
                Code::Loading
                    | Code::Busy
                    | Code::MasterDown
                    | Code::TryAgain
                    | Code::ClusterDown
                    | Code::Unblocked
            ),
            PoolError::Busy | PoolError::Late | PoolError::Lost | PoolError::Away => true,
            PoolError::Large | PoolError::Odd => false,
        }
    }
}

impl Pool {
    /// Starts the pool. Must be called inside the Tokio runtime.
    pub fn connect(config: &Config) -> Pool {
        Pool::start(config, false)
    }

    pub(crate) fn start(config: &Config, follows_leader: bool) -> Pool {
        let target = Target {
            config: Arc::new(config.clone()),
            route: Route::Any,
            follows_leader,
        };
        let this_node = |connections| {
            Queue::start(
                Target {
                    route: Route::Local,
                    follows_leader: false,
                    ..target.clone()
                },
                connections,
            )
        };
        let own = this_node(1);
        let local = follows_leader.then(|| this_node(CORE_CONNECTIONS));
        let (routes, router, dedicated, tenants): (_, _, _, Tenants) = Default::default();
        let dedicated_calls = tenants.resource("dedicated-connections", DEDICATED_CALLS);
        let shared = Arc::new(Shared {
            own,
            local,
            routes,
            router,
            dedicated,
            dedicated_calls,
            tenants,
        });
        Pool {
            queue: Arc::new(Queue::start(target, CONNECTIONS)),
            shared,
            reserved: None,
            node: Route::Local,
        }
    }

    pub(crate) fn tenants(&self) -> &Tenants {
        &self.shared.tenants
    }

    /// A handle for one blocking call at a time, which keeps its part of the caller's share between
    /// calls.
    pub(crate) fn reserve_dedicated(&self, caller: &Caller) -> Result<Pool, PoolError> {
        let permit = self
            .shared
            .dedicated_calls
            .try_take(&self.tenants().of(caller), 1)?;
        Ok(Pool {
            reserved: Some(Arc::new(permit)),
            ..self.clone()
        })
    }

    /// A handle whose calls go to one of the server's cores, which saves a hop if that core owns
    /// the data.
    pub fn on_core(&self, core: u16) -> Pool {
        self.on_route(Route::Core(core), CORE_CONNECTIONS)
    }

    /// A handle for another group's leader, or this handle for `None`.
    pub(crate) fn in_group(&self, group: Option<u16>) -> Pool {
        group.map_or_else(
            || self.clone(),
            |group| self.on_route(Route::Group(group), CONNECTIONS),
        )
    }

    /// A handle whose [`Pool::ask`], [`Pool::ask_all`] and [`Pool::ask_as_gateway`] go to one node.
    /// They need a new connection each unless it is this one, and are never repeated.
    pub(crate) fn on_node(&self, node: Route) -> Pool {
        Pool {
            node,
            ..self.clone()
        }
    }

    pub(crate) fn node(&self) -> Route {
        self.node
    }

    fn node_target(&self, route: Route) -> Target {
        Target {
            route,
            follows_leader: false,
            ..self.queue.target.clone()
        }
    }

    fn local_queue(&self) -> &Queue {
        self.shared.local.as_ref().unwrap_or(&self.queue)
    }

    fn on_route(&self, route: Route, connections: usize) -> Pool {
        let start = || {
            Arc::new(Queue::start(
                Target {
                    route,
                    ..self.queue.target.clone()
                },
                connections,
            ))
        };
        let queue = self
            .shared
            .routes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(route)
            .or_insert_with(start)
            .clone();
        Pool {
            queue,
            ..self.clone()
        }
    }

    /// This node's partition map, as of at most `age_max` ago.
    pub(crate) async fn partition_map(&self, age_max: Duration) -> Arc<PartitionMap> {
        if self.queue.target.follows_leader {
            self.shared.router.map(self, age_max).await
        } else {
            Arc::default()
        }
    }

    /// Runs one command on behalf of `caller`.
    ///
    /// # Errors
    /// If there is no reply, or it is an error.
    pub async fn ask<W: AsRef<[u8]>>(
        &self,
        caller: &Caller,
        args: &[W],
    ) -> Result<Value, PoolError> {
        only(self.ask_all(caller, &[args]).await?)
    }

    /// Pipelines commands and returns one reply each, including error replies. Other clients'
    /// commands may interleave.
    ///
    /// # Errors
    /// If authentication or the connection fails.
    pub async fn ask_all<W: AsRef<[u8]>, R: AsRef<[W]>>(
        &self,
        caller: &Caller,
        requests: &[R],
    ) -> Result<Vec<Value>, PoolError> {
        if self.node != Route::Local {
            return Ok(Box::pin(self.open(self.node, caller, requests)).await?.0);
        }
        let queue = self.queue_for(requests);
        if !queue.target.follows_leader {
            return self
                .pipeline(queue, caller, self.encode(caller, requests), requests.len())
                .await;
        }
        let send = |group, indexes: Vec<usize>| {
            let encoded = self.encode(
                caller,
                &indexes
                    .iter()
                    .map(|index| requests[*index].as_ref())
                    .collect::<Vec<_>>(),
            );
            async move {
                self.pipeline(&self.in_group(group).queue, caller, encoded, indexes.len())
                    .await
            }
        };
        Box::pin(
            self.shared
                .router
                .run(self, &caller.namespace, requests, send),
        )
        .await
    }

    async fn pipeline(
        &self,
        queue: &Queue,
        caller: &Caller,
        call: Encoded,
        count: usize,
    ) -> Result<Vec<Value>, PoolError> {
        let Encoded {
            bytes, preamble, ..
        } = match call.bytes.len() {
            ..=SHARED_CALL_BYTES_MAX => call,
            _ => {
                return Box::pin(self.call_dedicated(queue, caller, call, count, true, true)).await;
            }
        };
        let tenant = self.identify(queue, caller).await?;
        let tenant = tenant.as_ref();
        let attempt = |bytes| async move {
            self.skip_preamble(
                caller,
                queue
                    .send(tenant, bytes, preamble + count, caller.until)
                    .await?,
                preamble,
            )
        };
        if queue.target.follows_leader {
            forward::on_leader(caller.until, || attempt(bytes.clone())).await
        } else {
            attempt(bytes).await
        }
    }

    /// The tenant of a caller with credentials. Unknown ones are verified first, on the queue of
    /// the caller's address, so that a slow password check delays no user's calls.
    async fn identify(&self, queue: &Queue, caller: &Caller) -> Result<Option<Tenant>, PoolError> {
        let tenant = match self.tenants().of(caller) {
            _ if caller.proof == Proof::None => return Ok(None),
            user @ Tenant::User(_) => return Ok(Some(user)),
            address => address,
        };
        let mut bytes = Vec::new();
        caller.put_identity("", &mut bytes);
        match Box::pin(queue.send(Some(&tenant), bytes, 1, caller.until))
            .await
            .and_then(only)
        {
            Ok(Value::Bulk(name)) => {
                let user = Tenant::User(name.into());
                self.tenants().remember(&caller.proof, user.clone());
                Ok(Some(user))
            }
            Err(PoolError::Busy | PoolError::Late) => Err(PoolError::Busy),
            // Sending the call would count as a second failed login.
            Err(error) if matches!(error.server_code(), Code::WrongPass | Code::Locked) => {
                Err(error)
            }
            // The server is unavailable, which the call will find out too.
            _ => Ok(Some(tenant)),
        }
    }

    /// Authenticates the caller on this node, and returns its user's name.
    pub(crate) async fn user_name(&self, caller: &Caller) -> Result<Vec<u8>, PoolError> {
        let tenant = self.identify(self.local_queue(), caller).await?;
        let mut bytes = Vec::new();
        caller.put_identity("", &mut bytes);
        match only(
            self.local_queue()
                .send(tenant.as_ref(), bytes, 1, caller.until)
                .await?,
        )? {
            Value::Bulk(name) => Ok(name),
            _ => Err(PoolError::Refused(
                "NOAUTH Authentication required.".to_owned(),
            )),
        }
    }

    /// Pipelines commands on a new connection to one node, and returns it with their replies.
    pub(crate) async fn open<W: AsRef<[u8]>, R: AsRef<[W]>>(
        &self,
        node: Route,
        caller: &Caller,
        requests: &[R],
    ) -> Result<(Vec<Value>, Exclusive), PoolError> {
        let tenant = self
            .identify(self.local_queue(), caller)
            .await?
            .unwrap_or_else(|| self.tenants().of(caller));
        let permit = self.shared.dedicated_calls.try_take(&tenant, 1)?;
        let Encoded {
            bytes, preamble, ..
        } = self.encode(caller, requests).reserving();
        let target = self.node_target(node);
        let opened = timeout_at(
            caller.until,
            Exclusive::open(&target, permit, &bytes, preamble + requests.len()),
        )
        .await;
        let (replies, connection) = opened.map_err(|_| PoolError::Late)??;
        Ok((self.skip_preamble(caller, replies, preamble)?, connection))
    }

    /// Runs a blocking command on a dedicated connection. Dropping the future or reaching the
    /// caller's deadline cancels it.
    ///
    /// # Errors
    /// If too many calls are blocked, there is no reply, or it is an error.
    pub async fn ask_blocking<W: AsRef<[u8]>>(
        &self,
        caller: &Caller,
        args: &[W],
    ) -> Result<Value, PoolError> {
        self.ask_dedicated(caller, args, true).await
    }

    /// Like [`Pool::ask_blocking`], for an arbitrary command: the connection is closed afterwards,
    /// so no state reaches another caller.
    pub(crate) async fn ask_isolated<W: AsRef<[u8]>>(
        &self,
        caller: &Caller,
        args: &[W],
    ) -> Result<Value, PoolError> {
        self.ask_dedicated(caller, args, false).await
    }

    async fn ask_dedicated<W: AsRef<[u8]>>(
        &self,
        caller: &Caller,
        args: &[W],
        is_reusable: bool,
    ) -> Result<Value, PoolError> {
        let may_repeat = !forward::is_script(args);
        let queue = self.queue_for(&[args]);
        let encode = || self.encode(caller, &[args]);
        if !queue.target.follows_leader {
            return only(
                self.call_dedicated(queue, caller, encode(), 1, is_reusable, may_repeat)
                    .await?,
            );
        }
        let send = |group, _| {
            let call = encode();
            async move {
                self.call_dedicated(
                    &self.in_group(group).queue,
                    caller,
                    call,
                    1,
                    is_reusable,
                    may_repeat,
                )
                .await
            }
        };
        only(
            Box::pin(
                self.shared
                    .router
                    .run(self, &caller.namespace, &[args], send),
            )
            .await?,
        )
    }

    async fn call_dedicated(
        &self,
        queue: &Queue,
        caller: &Caller,
        call: Encoded,
        count: usize,
        is_reusable: bool,
        may_repeat: bool,
    ) -> Result<Vec<Value>, PoolError> {
        let tenant = self
            .identify(queue, caller)
            .await?
            .unwrap_or_else(|| self.tenants().of(caller));
        let _permit = self
            .reserved
            .is_none()
            .then(|| self.shared.dedicated_calls.try_take(&tenant, 1))
            .transpose()?;
        let Encoded {
            bytes, preamble, ..
        } = call.reserving();
        let attempt = || async {
            let call =
                self.shared
                    .dedicated
                    .call(&queue.target, &bytes, preamble + count, is_reusable);
            self.skip_preamble(
                caller,
                timeout_at(caller.until, call)
                    .await
                    .map_err(|_| PoolError::Late)??,
                preamble,
            )
        };
        if may_repeat && queue.target.follows_leader {
            forward::on_leader(caller.until, attempt).await
        } else {
            attempt().await
        }
    }

    /// Removes the replies to the preamble, or fails if the caller was not admitted.
    fn skip_preamble(
        &self,
        caller: &Caller,
        mut replies: Vec<Value>,
        preamble: usize,
    ) -> Result<Vec<Value>, PoolError> {
        for reply in replies.drain(..preamble) {
            match reply {
                Value::Error(why) => {
                    if Code::of(&why) == Code::WrongPass {
                        self.tenants().forget(&caller.proof);
                    }
                    return Err(PoolError::Refused(why));
                }
                Value::Bulk(_) => {
                    return Err(PoolError::Refused(
                        "ERR there is no namespace ''".to_owned(),
                    ));
                }
                _ => {}
            }
        }
        Ok(replies)
    }

    fn queue_for<W: AsRef<[u8]>, R: AsRef<[W]>>(&self, requests: &[R]) -> &Queue {
        self.shared
            .local
            .as_ref()
            .filter(|_| requests.iter().all(|args| forward::is_local(args.as_ref())))
            .unwrap_or(&self.queue)
    }

    /// Encodes `requests` after a preamble that identifies the caller.
    fn encode<W: AsRef<[u8]>, R: AsRef<[W]>>(&self, caller: &Caller, requests: &[R]) -> Encoded {
        let mut bytes = Vec::with_capacity(512);
        caller.put_identity(&caller.namespace, &mut bytes);
        let trace = caller
            .trace
            .as_ref()
            .filter(|_| self.queue.target.config.collector.is_some());
        if let Some(parent) = trace {
            put_request(&mut bytes, &[b"GATEWAY", b"TRACE", parent.as_bytes()]);
        }
        let preamble_bytes = bytes.len();
        for args in requests {
            put_request(
                &mut bytes,
                &args.as_ref().iter().map(AsRef::as_ref).collect::<Vec<_>>(),
            );
        }
        Encoded {
            bytes,
            preamble: 1 + usize::from(trace.is_some()),
            preamble_bytes,
        }
    }

    /// Runs commands in `MULTI`/`EXEC`.
    ///
    /// # Errors
    /// If authentication or the connection fails, or the transaction is aborted.
    pub async fn ask_as_one(
        &self,
        caller: &Caller,
        mut requests: Vec<Vec<Vec<u8>>>,
    ) -> Result<Vec<Value>, PoolError> {
        requests.insert(0, vec![b"MULTI".to_vec()]);
        requests.push(vec![b"EXEC".to_vec()]);
        let mut ran = Value::Null;
        for reply in self.ask_all(caller, &requests).await? {
            // Report the first error, which is more specific than `EXECABORT`.
            match reply {
                Value::Error(why) => return Err(PoolError::Refused(why)),
                reply => ran = reply,
            }
        }
        answer::parts(ran)
    }

    /// Runs a command as the gateway on the current leader. It needs a new connection, because a
    /// pooled one may reach a former leader.
    pub(crate) async fn ask_leader_as_gateway(&self, args: &[&[u8]]) -> Result<Value, PoolError> {
        let mut bytes = Vec::new();
        let until = Instant::now() + TIMEOUT;
        put_request(&mut bytes, args);
        // All groups must agree on that leader, so it is the one with the coordination stores.
        let pool = self.in_group(
            self.partition_map(MAP_TTL)
                .await
                .owner(Slot::of(COORDINATION_STORE)),
        );
        let attempt = || async {
            Dedicated::default()
                .call(&pool.queue.target, &bytes, 1, false)
                .await
        };
        only(
            timeout_at(until, forward::on_leader(until, attempt))
                .await
                .map_err(|_| PoolError::Late)??,
        )
    }

    /// Runs a command as the gateway itself.
    ///
    /// # Errors
    /// If there is no reply, or it is an error.
    pub async fn ask_as_gateway(&self, args: &[&str]) -> Result<Value, PoolError> {
        let mut bytes = Vec::new();
        put_request(
            &mut bytes,
            &args.iter().map(|word| word.as_bytes()).collect::<Vec<_>>(),
        );
        if self.node != Route::Local {
            let target = self.node_target(self.node);
            let call = Box::pin(timeout(
                TIMEOUT,
                self.shared.dedicated.call(&target, &bytes, 1, false),
            ));
            return only(call.await.map_err(|_| PoolError::Late)??);
        }
        only(
            self.shared
                .own
                .send(None, bytes, 1, Instant::now() + TIMEOUT)
                .await?,
        )
    }
}

/// Whether the server refused because the caller has used up its share of a resource.
pub(crate) fn is_share_used_up(error: &str) -> bool {
    matches!(ServerError::parse(error), ServerError::ShareUsedUp { .. })
}

/// The reply to a single request.
fn only(mut replies: Vec<Value>) -> Result<Value, PoolError> {
    match replies.pop() {
        Some(Value::Error(why)) => Err(PoolError::Refused(why)),
        Some(reply) => Ok(reply),
        None => Err(PoolError::Lost),
    }
}
