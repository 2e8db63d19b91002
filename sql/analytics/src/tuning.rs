//! The session's settings for the optimizer and its operators. None of them changes a result, so an
//! invalid value is not an error.

use sql_executor::Context;

/// Less would spill every batch.
const WORK_BYTES_MIN: usize = 64 << 10;
/// One sort or hash table may take this fraction of the statement's limit. It needs as much again
/// while it is built.
const WORK_SHARE: usize = 4;
const WORKERS_MAX: usize = 64;

pub(crate) struct Tuning {
    pub(crate) hash_join: bool,
    pub(crate) nested_loop: bool,
    pub(crate) hash_aggregate: bool,
    pub(crate) sort: bool,
    pub(crate) incremental_sort: bool,
    pub(crate) sequential_scan: bool,
    pub(crate) decorrelation: bool,
    pub(crate) vectorization: bool,
    pub(crate) columnar_cache: bool,
    pub(crate) feedback: bool,
    /// Whether plans are encoded and decoded before they run.
    pub(crate) round_trip: bool,
    pub(crate) distribution: bool,
    /// For tests: even small and local tables are read by workers, and a worker's failure is never
    /// hidden.
    pub(crate) always_distributes: bool,
    pub(crate) min_distributed_rows: f64,
    pub(crate) min_columnar_rows: f64,
    pub(crate) min_parallel_rows: f64,
    /// Threads in addition to the statement's own.
    pub(crate) workers: usize,
    /// The size from which a sort or hash join spills.
    pub(crate) work_bytes: usize,
}

impl Tuning {
    pub(crate) fn new(context: &Context) -> Self {
        let is_enabled = |name| {
            let value = context.hint(name);
            !["off", "false", "f", "no", "n", "0"]
                .iter()
                .any(|word| value.eq_ignore_ascii_case(word))
        };
        let work_bytes = context.size_hint("work_mem").unwrap_or(usize::MAX);
        let workers = context
            .hint("max_parallel_workers_per_gather")
            .parse()
            .unwrap_or(0);
        let always_distributes = is_enabled("debug_distribute_plans");
        Self {
            hash_join: is_enabled("enable_hashjoin"),
            nested_loop: is_enabled("enable_nestloop"),
            hash_aggregate: is_enabled("enable_hashagg"),
            sort: is_enabled("enable_sort"),
            incremental_sort: is_enabled("enable_incremental_sort"),
            sequential_scan: is_enabled("enable_seqscan"),
            decorrelation: is_enabled("enable_decorrelation"),
            vectorization: is_enabled("enable_vectorization"),
            columnar_cache: is_enabled("enable_columnar_cache"),
            feedback: is_enabled("enable_cardinality_feedback"),
            round_trip: is_enabled("debug_serialize_plans"),
            distribution: is_enabled("enable_distributed_queries"),
            always_distributes,
            min_distributed_rows: if always_distributes {
                0.0
            } else {
                context
                    .hint("min_distributed_rows")
                    .parse()
                    .unwrap_or(f64::INFINITY)
            },
            min_columnar_rows: context.min_columnar_rows(),
            min_parallel_rows: context
                .hint("min_parallel_table_rows")
                .parse()
                .unwrap_or(f64::INFINITY),
            // An idle cursor would keep its workers from other queries.
            workers: if context.is_suspendable() || context.writes_on_demand() {
                0
            } else {
                workers.min(WORKERS_MAX)
            },
            work_bytes: work_bytes
                .min(context.memory().limit() / WORK_SHARE)
                .max(WORK_BYTES_MIN),
        }
    }
}
