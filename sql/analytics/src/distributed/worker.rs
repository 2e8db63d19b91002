//! Runs tasks for any node's queries. A task is one stage on one worker, and lasts as long as the
//! call that brought its plan.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arrow::array::UInt64Array;
use datafusion_common::hash_utils::{RandomState, create_hashes};
use datafusion_distributed::{DistributedExt, DistributedTaskContext, Worker, WorkerQueryContext};
use datafusion_execution::TaskContext;
use datafusion_execution::config::SessionConfig;
use futures::{StreamExt, TryStreamExt};
use http_body_util::BodyExt;
use sql_executor::{Canceller, Instance, leave_io_thread, with_offloading};
use sql_planner::Expr;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;
use tonic::codegen::http::Request;
use tower::ServiceExt;

use super::buffers::Buffers;
use super::channels::{KEEPALIVE, Resolver};
use super::fragment::{Codec, Fragment};
use super::report::Report;
use super::{VERSION, decode_error, encode_error, unavailable};
use crate::batch::{self, Batch, Batches, Sink, key_array, produce};
use crate::error::{Failure, Result};
use crate::run::Execution;
use crate::{Resources, codec};

/// How many tasks a process runs at once. Each may take a thread.
pub const QUERY_TASKS_MAX: usize = 256;
/// A cancelled query resets all its streams at once, which HTTP/2 would otherwise treat as abuse.
const RESETS_MAX: usize = 1 << 16;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The rows of a shuffled batch. They are copied on an I/O thread.
const SHUFFLE_ROWS: usize = 2048;

tokio::task_local! {
    /// Cancelled when the response to the current call ends or is dropped.
    static CALL_ENDED: CancellationToken;
}

struct Task {
    instance: Arc<Instance>,
    resources: Arc<Resources>,
    buffers: Arc<Buffers>,
    ended: CancellationToken,
    /// Stops a computation that does not yield.
    canceller: Canceller,
}

pub(crate) fn serve(instance: Arc<Instance>, resources: Arc<Resources>) -> std::io::Result<()> {
    let storage = instance.storage().clone();
    let listener = UnixListener::bind(storage.worker_socket())?;
    let (sender, admitted) = futures::channel::mpsc::unbounded();
    tokio::spawn(async move {
        loop {
            let Ok((mut stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            let storage = storage.clone();
            let sender = sender.clone();
            tokio::spawn(async move {
                storage
                    .admit_to_worker(&mut stream, VERSION)
                    .await
                    .map(|()| sender.unbounded_send(stream))
            });
        }
    });
    let session = move |mut query: WorkerQueryContext| {
        let session = Task::admit(&instance, &resources)
            .map_err(encode_error)
            .and_then(|task| {
                let runtime = task.buffers.runtime()?;
                let config = task.configure(query.builder.config().take().unwrap_or_default());
                // The given builder would register all of DataFusion's functions.
                Ok(WorkerQueryContext::default()
                    .builder
                    .with_config(config)
                    .with_runtime_env(runtime)
                    .build())
            });
        std::future::ready(session)
    };
    let worker = Worker::from_session_builder(session).into_worker_server();
    let service = tower::service_fn(move |request: Request<tonic::body::Body>| {
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        let response = CALL_ENDED.scope(ended, worker.clone().oneshot(request));
        let keep_guard = move |frame| {
            let _guard = &guard;
            frame
        };
        async move {
            response
                .await
                .map(|response| response.map(|body| body.map_frame(keep_guard)))
        }
    });
    let server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .http2_max_pending_accept_reset_streams(Some(RESETS_MAX));
    tokio::spawn(server.serve_with_incoming(service, admitted.map(Ok::<_, Infallible>)));
    Ok(())
}

/// Starts the task that `context` belongs to.
pub(super) fn start(fragment: Fragment, context: Arc<TaskContext>) -> Result<Batches> {
    let task = context
        .session_config()
        .get_extension::<Task>()
        .ok_or_else(|| Failure::internal("a stage runs outside a worker"))?;
    Ok(task
        .clone()
        .detach(produce(|sink| task.run(fragment, context, sink))))
}

impl Task {
    fn admit(instance: &Arc<Instance>, resources: &Arc<Resources>) -> Result<Arc<Self>> {
        let task = Arc::new(Self {
            instance: instance.clone(),
            resources: resources.clone(),
            buffers: Arc::default(),
            ended: CALL_ENDED.get(),
            canceller: Canceller::default(),
        });
        let own = task.clone();
        let others = task.resources.network.tasks.fetch_add(1, Relaxed);
        task.when_ended(move || {
            own.canceller.cancel();
            own.resources.network.tasks.fetch_sub(1, Relaxed);
        });
        if others < QUERY_TASKS_MAX as u64 {
            Ok(task)
        } else {
            Err(unavailable(format_args!(
                "it has {QUERY_TASKS_MAX} tasks already"
            )))
        }
    }

    fn when_ended(&self, action: impl FnOnce() + Send + 'static) {
        tokio::spawn(futures::FutureExt::map(
            self.ended.clone().cancelled_owned(),
            |()| action(),
        ));
    }

    fn configure(self: &Arc<Self>, config: SessionConfig) -> SessionConfig {
        let channels = self.resources.network.channels.clone();
        let storage = self.instance.storage().clone();
        config
            .with_distributed_channel_resolver(Resolver {
                channels,
                storage,
                reports: Default::default(),
            })
            .with_distributed_user_codec(Codec)
            .with_batch_size(SHUFFLE_ROWS)
            .with_extension(self.clone())
    }

    /// Reads `batches` ahead in a task of its own. If that is stopped or panics, the result fails
    /// instead of ending early.
    fn detach(&self, mut batches: Batches) -> Batches {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        tokio::spawn(with_offloading(
            self.ended.clone().run_until_cancelled_owned(async move {
                loop {
                    let next = batches.try_next().await;
                    let has_more = matches!(next, Ok(Some(_)));
                    if sender.send(next).await.is_err() || !has_more {
                        break;
                    }
                }
            }),
        ));
        produce(|sink| async move {
            while let Some(batch) = receiver
                .recv()
                .await
                .ok_or_else(|| unavailable("its task was stopped"))??
            {
                sink.send(batch).await;
            }
            Ok(())
        })
    }

    async fn run(
        self: Arc<Self>,
        fragment: Fragment,
        session: Arc<TaskContext>,
        sink: Sink,
    ) -> Result<()> {
        leave_io_thread().await;
        let result = self.send_rows(&fragment, &session, &sink).await;
        if self.ended.is_cancelled() {
            Err(unavailable("its task was stopped"))
        } else {
            result
        }
    }

    async fn send_rows(
        &self,
        fragment: &Fragment,
        session: &Arc<TaskContext>,
        sink: &Sink,
    ) -> Result<()> {
        let header = &*fragment.header;
        let context = self
            .instance
            .context_for(header.statement.clone(), &self.canceller)
            .await?;
        let charge = self.buffers.charge_to(context.memory());
        self.when_ended(|| drop(charge));
        let root = codec::decode(&fragment.plan, &*context).map_err(unavailable)?;
        let values = Vec::from_iter(root.kind.expressions().into_iter().cloned());
        let plan = &root.inputs[0];
        // Every input is opened, because its senders keep the rows of one that was never opened.
        let mut inputs = Vec::new();
        for input in &fragment.inputs {
            inputs.push(
                self.detach(
                    input
                        .execute(0, session.clone())?
                        .map_ok(Batch::from)
                        .map_err(decode_error)
                        .boxed(),
                ),
            );
        }
        let (worker, _) = header.workers[DistributedTaskContext::from_ctx(session).task_index];
        let execution = Execution::of_task(
            context.clone(),
            self.resources.clone(),
            header.is_measured,
            worker,
            inputs,
        );
        let mut rows = batch::limit_size(execution.run(plan, &values)?);
        let mut sent_bytes = 0;
        while let Some(mut batch) = rows.try_next().await? {
            if let Some((count, seed)) = header.hashed {
                hash_keys(&mut batch, &values[values.len() - count..], seed)?;
            }
            // A broadcast keeps all its rows, and checks no limit itself.
            context.memory().check(batch.size()).map_err(unavailable)?;
            sent_bytes += batch.size();
            self.resources
                .network
                .sent_bytes
                .fetch_add(batch.size() as u64, Relaxed);
            sink.send(batch.compact()?).await;
        }
        let mut measurements = BTreeMap::new();
        for (operator, original) in plan.descendants().zip(&header.originals) {
            if let Some(measured) = execution.measurement(operator) {
                measurements.insert(*original, measured);
            }
        }
        fragment.report(&Report {
            keys_read: context.add_keys_read(0) as usize,
            sent_bytes,
            measurements,
        });
        Ok(())
    }
}

/// Replaces a batch's last columns with a hash that is equal whenever SQL finds them equal.
fn hash_keys(batch: &mut Batch, keys: &[Expr], seed: u64) -> Result<()> {
    let arrays = batch.arrays.split_off(batch.arrays.len() - keys.len());
    let arrays = arrays
        .iter()
        .zip(keys)
        .map(|(array, key)| key_array(array, key.ty))
        .collect::<Result<Vec<_>>>()?;
    let mut hashes = vec![0; batch.rows];
    create_hashes(&arrays, &RandomState::with_seed(seed), &mut hashes)?;
    batch.arrays.push(Arc::new(UInt64Array::from(hashes)));
    Ok(())
}
