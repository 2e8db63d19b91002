//! The I/O threads. Each has a runtime of its own, and with it its own connections to the engine,
//! so that a short statement neither wakes another thread nor moves to one.

use std::io;
use std::sync::Arc;
use tokio::runtime::{Builder, Handle, Runtime};

/// Sets their number. Tokio gave the variable its name.
const COUNT_VARIABLE: &str = "TOKIO_WORKER_THREADS";

pub(crate) struct Runtimes(Vec<Runtime>);

/// Chooses the runtime of each new connection.
#[derive(Clone)]
pub(crate) struct Balancer(Arc<[Arc<Handle>]>);

impl Runtimes {
    /// Each may have up to `blocking_threads_max` further threads, which compute.
    pub(crate) fn start(blocking_threads_max: usize) -> io::Result<Runtimes> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let configured = std::env::var(COUNT_VARIABLE).ok();
        let count = configured.and_then(|count| count.parse().ok());
        let start_one = |_| {
            // Only this kind of runtime lets a long statement pass the thread's tasks to another.
            Builder::new_multi_thread()
                .worker_threads(1)
                .max_blocking_threads(blocking_threads_max)
                .thread_name("sql")
                .thread_stack_size(sql_planner::STACK_SIZE)
                .enable_all()
                .build()
        };
        let runtimes = (0..count.unwrap_or(cpus).max(1)).map(start_one);
        runtimes.collect::<io::Result<_>>().map(Runtimes)
    }

    /// It also accepts connections, and runs the tasks that belong to no session.
    pub(crate) fn first(&self) -> &Runtime {
        &self.0[0]
    }

    pub(crate) fn balancer(&self) -> Balancer {
        let handles = self.0.iter().map(|runtime| runtime.handle().clone());
        Balancer(handles.map(Arc::new).collect())
    }

    pub(crate) fn shut_down(self) {
        self.0.into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Balancer {
    /// Runs a connection on the runtime that has the fewest.
    pub(crate) fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        // Each connection holds a clone, so those count them.
        let least_used = self.0.iter().min_by_key(|own| Arc::strong_count(own));
        let runtime = least_used.expect("there is a runtime");
        let in_use = runtime.clone();
        runtime.spawn(async move {
            connection.await;
            drop(in_use);
        });
    }
}
