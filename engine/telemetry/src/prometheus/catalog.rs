//! The name, type, labels and help text of every exported metric. Names and labels are a stable
//! interface.

use prometheus_client::metrics::MetricType;

/// Definition of a metric family.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Name in the Prometheus text format.
    pub name: &'static str,
    /// Counter, gauge or histogram.
    pub kind: MetricType,
    /// Label names.
    pub labels: &'static [&'static str],
    /// Help text.
    pub help: &'static str,
}

macro_rules! metrics {
    ($($id:ident: $kind:ident $name:literal [$($label:ident),*] $help:literal;)*) => {
        $(
            pub const $id: Metric = Metric {
                name: $name,
                kind: MetricType::$kind,
                labels: &[$(stringify!($label)),*],
                help: $help
            };
        )*

        /// All metrics.
        pub const ALL: &[Metric] = &[$($id),*];
    };
}

metrics! {
    BUILD_INFO: Gauge "corewheel_build_info" [version, io_backend, kernel]
        "Always 1; the labels identify the build and platform.";
    PROCESS_START_TIME_SECONDS: Gauge "process_start_time_seconds" []
        "Process start time, as a Unix timestamp.";
    PROCESS_CPU_SECONDS_TOTAL: Counter "process_cpu_seconds_total" [] "User and system CPU time.";
    PROCESS_RESIDENT_MEMORY_BYTES: Gauge "process_resident_memory_bytes" [] "Resident set size.";
    LOADING: Gauge "corewheel_loading" [] "1 while the data set is loading.";
    CERTIFICATE_EXPIRY_TIME_SECONDS: Gauge "corewheel_certificate_expiry_time_seconds" [setting]
        "When the TLS certificate in the file of this setting expires, as a Unix timestamp.";
    CORE_BUSY_SECONDS_TOTAL: Counter "corewheel_core_busy_seconds_total" [core]
        "Time spent working, excluding idle polling.";
    CORE_UTILIZATION_RATIO: Gauge "corewheel_core_utilization_ratio" [core]
        "Recent fraction of time spent working.";
    CORE_TURNS_TOTAL: Counter "corewheel_core_turns_total" [core] "Event-loop iterations.";
    CORE_TURN_SECONDS_MAX: Gauge "corewheel_core_turn_seconds_max" [core]
        "Longest event-loop iteration.";
    CORE_COMMANDS_TOTAL: Counter "corewheel_core_commands_total" [core]
        "Commands executed for a core's clients.";
    CORE_HOPS_TOTAL: Counter "corewheel_core_hops_total" [core]
        "Commands forwarded to another core.";
    CORE_CLIENTS: Gauge "corewheel_core_clients" [core] "Open connections per core.";
    CORE_KEYS: Gauge "corewheel_core_keys" [core] "Keys per core.";
    CORE_MEMORY_BYTES: Gauge "corewheel_core_memory_bytes" [core]
        "Memory used by a core's records, tables and buffers.";
    CORE_WHEEL_BACKLOG: Gauge "corewheel_core_wheel_backlog" [core]
        "Overdue expiry timers not yet processed.";
    CORE_QUEUE_SECONDS: Histogram "corewheel_core_queue_seconds" [core]
        "Time that client input waited before execution.";
    CORE_LANE_SECONDS: Histogram "corewheel_core_lane_seconds" [core]
        "Time that requests spent in cross-core queues.";
    CORE_APPLY_SECONDS: Histogram "corewheel_core_apply_seconds" [core]
        "Command execution time per core.";
    COMMANDS_TOTAL: Counter "corewheel_commands_total" [command] "Commands executed.";
    COMMANDS_FAILED_TOTAL: Counter "corewheel_commands_failed_total" [command]
        "Commands that ran and returned an error.";
    COMMANDS_REJECTED_TOTAL: Counter "corewheel_commands_rejected_total" [command]
        "Commands rejected before execution.";
    COMMAND_DURATION_SECONDS: Histogram "corewheel_command_duration_seconds" [command]
        "Command execution time.";
    ERRORS_TOTAL: Counter "corewheel_errors_total" [error] "Error replies by prefix.";
    CLIENTS: Gauge "corewheel_clients" [] "Open connections.";
    CLIENTS_MAX: Gauge "corewheel_clients_max" [] "The maxclients limit.";
    CLIENTS_BLOCKED: Gauge "corewheel_clients_blocked" []
        "Connections waiting in a blocking command.";
    CLIENTS_LISTENING: Gauge "corewheel_clients_listening" []
        "Connections with Pub/Sub subscriptions.";
    CONNECTIONS_TOTAL: Counter "corewheel_connections_total" [] "Connections accepted.";
    CONNECTIONS_REJECTED_TOTAL: Counter "corewheel_connections_rejected_total" []
        "Connections rejected.";
    CLIENTS_CLOSED_TOTAL: Counter "corewheel_clients_closed_total" [reason]
        "Connections closed by the server.";
    RECEIVED_BYTES_TOTAL: Counter "corewheel_received_bytes_total" []
        "Bytes received from clients.";
    SENT_BYTES_TOTAL: Counter "corewheel_sent_bytes_total" [] "Bytes sent to clients.";
    ACCESS_DENIED_TOTAL: Counter "corewheel_access_denied_total" [reason]
        "Failed logins and ACL denials.";
    MEMORY_MAX_BYTES: Gauge "corewheel_memory_max_bytes" [] "The effective maxmemory limit.";
    MEMORY_USED_BYTES: Gauge "corewheel_memory_used_bytes" [] "Memory counted against maxmemory.";
    MEMORY_FULL_IN_SECONDS: Gauge "corewheel_memory_full_in_seconds" []
        "Time until maxmemory is reached at the last hour's growth rate; infinite without growth.";
    MEMORY_EVICTS: Gauge "corewheel_memory_evicts" [] "1 if an eviction policy is enabled.";
    MEMORY_FULL: Gauge "corewheel_memory_full" []
        "1 if maxmemory is reached and no key can be evicted.";
    MEMORY_FULL_NAMESPACES: Gauge "corewheel_memory_full_namespaces" []
        "Namespaces at their memory quota with no key to evict.";
    REGION_LINK_UP: Gauge "corewheel_region_link_up" [namespace, region]
        "1 if the region accepts this group's changes. Only leaders report links.";
    REGION_LAG_SECONDS: Gauge "corewheel_region_lag_seconds" [namespace, region]
        "Age of the oldest change that the region has not acknowledged.";
    REGION_PENDING_CHANGES: Gauge "corewheel_region_pending_changes" [namespace, region]
        "Changed keys that the region has not acknowledged.";
    REGION_SENT_CHANGES_TOTAL: Counter "corewheel_region_sent_changes_total" [namespace, region]
        "Values and deletes sent to the region.";
    REGION_SENT_BYTES_TOTAL: Counter "corewheel_region_sent_bytes_total" [namespace, region]
        "Compressed bytes sent to the region.";
    REGION_RECEIVED_CHANGES_TOTAL: Counter "corewheel_region_received_changes_total" [
        namespace, region
    ]
        "Values and deletes received.";
    REGION_CONFLICTS_TOTAL: Counter "corewheel_region_conflicts_total" [namespace, region]
        "Writes received for a key that was written here concurrently.";
    REGION_OVERSIZED_VALUES_TOTAL: Counter "corewheel_region_oversized_values_total" [
        namespace, region
    ]
        "Values above 64 MiB, which are not sent.";
    SINK_LAG_SECONDS: Gauge "corewheel_sink_lag_seconds" [namespace, sink]
        "Age of the oldest change that the sink has not acknowledged.";
    SINK_PENDING_CHANGES: Gauge "corewheel_sink_pending_changes" [namespace, sink]
        "Changed keys that the sink has not acknowledged.";
    SINK_LOADS_TOTAL: Counter "corewheel_sink_loads_total" [namespace, sink, outcome]
        "Loads of missing keys by a read-through sink: found, absent or failed.";
    SINK_READ_THROUGH_UP: Gauge "corewheel_sink_read_through_up" [namespace, sink]
        "1 if a connector answers the misses of a read-through sink.";
    CONNECTOR_UP: Gauge "corewheel_connector_up" [namespace, kind, name]
        "1 if the connector of a mirror or sink is in contact with this leader.";
    MIRROR_LAG_SECONDS: Gauge "corewheel_mirror_lag_seconds" [namespace, mirror]
        "Time since the mirror last had all of PostgreSQL's commits.";
    MIRROR_LAG_BYTES: Gauge "corewheel_mirror_lag_bytes" [namespace, mirror]
        "PostgreSQL's WAL that the mirror has yet to apply.";
    MIRROR_COPYING_TABLES: Gauge "corewheel_mirror_copying_tables" [namespace, mirror]
        "Tables with an unfinished copy, whose keys may be missing or outdated.";
    MIRROR_REJECTED_ROWS: Gauge "corewheel_mirror_rejected_rows" [namespace, mirror]
        "Rows that the mirror has set aside.";
    SPILL_CAPACITY_BYTES: Gauge "corewheel_spill_capacity_bytes" []
        "What cold data may take of disk-limit. Absent without that setting.";
    SPILL_LIVE_BYTES: Gauge "corewheel_spill_live_bytes" [] "Cold data on disk.";
    SPILL_FILE_BYTES: Gauge "corewheel_spill_file_bytes" []
        "Size of the spill files, including space that compaction has yet to free.";
    SPILL_SNAPSHOT_BYTES: Gauge "corewheel_spill_snapshot_bytes" []
        "Size of the spill files that only snapshots keep, outside disk-limit.";
    SPILL_MEMORY_BYTES: Gauge "corewheel_spill_memory_bytes" []
        "Memory for the spill logs' address tables and buffers.";
    SPILL_ENTRIES: Gauge "corewheel_spill_entries" [] "Cold values and store leaves.";
    SPILL_FAILING: Gauge "corewheel_spill_failing" []
        "1 if a spill file could not be created or written, until a retry succeeds.";
    SPILL_READ_SECONDS: Histogram "corewheel_spill_read_seconds" []
        "Duration of asynchronous reads of cold data.";
    SPILL_BLOCKING_READS_TOTAL: Counter "corewheel_spill_blocking_reads_total" []
        "Reads of cold data that stopped their core.";
    SPILL_PROMOTIONS_TOTAL: Counter "corewheel_spill_promotions_total" []
        "Cold values that returned to memory.";
    SPILL_SPILLED_BYTES_TOTAL: Counter "corewheel_spill_spilled_bytes_total" []
        "Data that moved from memory to disk.";
    SPILL_WRITTEN_BYTES_TOTAL: Counter "corewheel_spill_written_bytes_total" []
        "Bytes written to spill files. Divided by the spilled bytes, this is the write \
         amplification.";
    SPILL_WRITE_STALLS_TOTAL: Counter "corewheel_spill_write_stalls_total" []
        "Times that a core made writes wait for spilling.";
    SPILL_WRITE_ERRORS_TOTAL: Counter "corewheel_spill_write_errors_total" []
        "Failures to create or write a spill file.";
    SPILL_DAMAGED_KEYS_TOTAL: Counter "corewheel_spill_damaged_keys_total" []
        "Keys evicted because their cold value was unreadable.";
    DATA_BYTES: Gauge "corewheel_data_bytes" [residency]
        "Size of the data that is plain, compressed, or on disk. Keys and tables count as plain.";
    COMPRESSED_VALUES: Gauge "corewheel_compressed_values" []
        "Values that are compressed in memory. Absent without value-compression.";
    COMPRESSED_ORIGINAL_BYTES: Gauge "corewheel_compressed_original_bytes" []
        "Their size before compression. Divided by the compressed data, this is the ratio.";
    COMPRESSION_RETIRED_DICTIONARIES: Gauge "corewheel_compression_retired_dictionaries" []
        "Dictionaries that may contain erased data, until their values have been rewritten.";
    COMPRESSION_OPERATIONS_TOTAL: Counter "corewheel_compression_operations_total" [operation]
        "Values compressed and decompressed, and dictionaries trained.";
    COMPRESSION_SECONDS_TOTAL: Counter "corewheel_compression_seconds_total" [operation]
        "Time spent on that.";
    HISTORY_BYTES: Gauge "corewheel_history_bytes" []
        "History of versioned keys and state machines that may be compacted to free memory.";
    HISTORY_MEMORY_COMPACTIONS_TOTAL: Counter "corewheel_history_memory_compactions_total" []
        "Compactions for lack of memory, counted at most ten times per second and store.";
    TIMERS_DEFERRED: Gauge "corewheel_timers_deferred" []
        "State machine timeouts and cron schedules that wait for memory.";
    MEMORY_BYTES: Gauge "corewheel_memory_bytes" [of] "Memory usage by component.";
    KEYS: Gauge "corewheel_keys" [namespace] "Keys per namespace.";
    KEYS_WITH_DEADLINE: Gauge "corewheel_keys_with_deadline" [namespace]
        "Keys with an expiry time.";
    NAMESPACE_MEMORY_BYTES: Gauge "corewheel_namespace_memory_bytes" [namespace]
        "Memory used by keys and values.";
    NAMESPACE_CLIENTS: Gauge "corewheel_namespace_clients" [namespace]
        "Connections that have selected the namespace.";
    NAMESPACE_COMMANDS_TOTAL: Counter "corewheel_namespace_commands_total" [namespace]
        "Commands per namespace.";
    NAMESPACE_WAITS_TOTAL: Counter "corewheel_namespace_waits_total" [namespace]
        "Times a client was throttled by the rate limit.";
    NAMESPACE_REFUSALS_TOTAL: Counter "corewheel_namespace_refusals_total" [namespace]
        "Writes and connections rejected by a quota.";
    NAMESPACE_MEMORY_MAX_BYTES: Gauge "corewheel_namespace_memory_max_bytes" [namespace]
        "Memory quota, if set.";
    NAMESPACE_KEYS_MAX: Gauge "corewheel_namespace_keys_max" [namespace] "Key quota, if set.";
    NAMESPACE_COMMANDS_MAX_RATE: Gauge "corewheel_namespace_commands_max_rate" [namespace]
        "Limit on commands per second, if set.";
    SHARE_USED: Gauge "corewheel_share_used" [resource]
        "Units of a shared resource that are charged to tenants.";
    SHARE_LIMITED_TOTAL: Counter "corewheel_share_limited_total" [resource]
        "Requests refused or delayed at a tenant's share.";
    KEYSPACE_HITS_TOTAL: Counter "corewheel_keyspace_hits_total" [] "Lookups that found the key.";
    KEYSPACE_MISSES_TOTAL: Counter "corewheel_keyspace_misses_total" [] "Lookups of missing keys.";
    KEYS_EXPIRED_TOTAL: Counter "corewheel_keys_expired_total" [] "Keys deleted by expiry.";
    KEYS_EVICTED_TOTAL: Counter "corewheel_keys_evicted_total" [] "Keys evicted to free memory.";
    LOG_WRITTEN_BYTES_TOTAL: Counter "corewheel_log_written_bytes_total" []
        "Bytes written to the WAL.";
    LOG_SYNCS_TOTAL: Counter "corewheel_log_syncs_total" [] "WAL syncs completed.";
    LOG_WAITING_BYTES: Gauge "corewheel_log_waiting_bytes" []
        "WAL bytes buffered but not yet written.";
    LOG_PARKED: Gauge "corewheel_log_parked" [] "Replies waiting for a WAL sync.";
    DISK_FREE_BYTES: Gauge "corewheel_disk_free_bytes" []
        "Free space on the data directory's file system.";
    DISK_FULL_IN_SECONDS: Gauge "corewheel_disk_full_in_seconds" []
        "Time until the disk is full at the last hour's growth rate; infinite without growth.";
    LOG_REFUSES_WRITES: Gauge "corewheel_log_refuses_writes" []
        "1 while writes are rejected because the disk is full.";
    SNAPSHOT_LAST_SECONDS: Gauge "corewheel_snapshot_last_seconds" []
        "Unix timestamp of the last snapshot; 0 if there is none.";
    SNAPSHOT_FAILED: Gauge "corewheel_snapshot_failed" [] "1 if the last snapshot failed.";
    SNAPSHOT_CHANGES: Gauge "corewheel_snapshot_changes" [] "Changes since the last snapshot.";
    ARCHIVE_LAG_SECONDS: Gauge "corewheel_archive_lag_seconds" []
        "How far the WAL archive is behind.";
    ARCHIVE_FAILURES_TOTAL: Counter "corewheel_archive_failures_total" []
        "Failed WAL archiving attempts.";
    ARCHIVE_GAPS_TOTAL: Counter "corewheel_archive_gaps_total" []
        "Times that WAL was deleted before it could be archived.";
    RAFT_IS_LEADER: Gauge "corewheel_raft_is_leader" [] "1 if this node leads its replica set.";
    RAFT_HAS_LEADER: Gauge "corewheel_raft_has_leader" []
        "1 if this node is in contact with a leader.";
    RAFT_TERM: Gauge "corewheel_raft_term" [] "Current Raft term.";
    RAFT_VOTERS: Gauge "corewheel_raft_voters" [] "Voting members.";
    RAFT_VOTERS_ALIVE: Gauge "corewheel_raft_voters_alive" []
        "Voting members that answer this node.";
    RAFT_DIFFERING_SETTINGS: Gauge "corewheel_raft_differing_settings" []
        "Settings that decide what data survives and differ between the members.";
    RAFT_COMMIT_INDEX: Gauge "corewheel_raft_commit_index" []
        "Last log index known to be committed.";
    RAFT_APPLIED_INDEX: Gauge "corewheel_raft_applied_index" []
        "Last log index applied by all cores.";
    RAFT_LOG_BYTES: Gauge "corewheel_raft_log_bytes" [] "Size of the Raft log on disk.";
    RAFT_LOG_SYNCS_TOTAL: Counter "corewheel_raft_log_syncs_total" []
        "Synced writes to the Raft log.";
    RAFT_ELECTIONS_TOTAL: Counter "corewheel_raft_elections_total" []
        "Elections that this node started.";
    RAFT_LEADER_CHANGES_TOTAL: Counter "corewheel_raft_leader_changes_total" []
        "New leaders seen by this node.";
    RAFT_RELOADS_TOTAL: Counter "corewheel_raft_reloads_total" []
        "Demotions after which this node reloaded its data.";
    RAFT_SNAPSHOTS_SENT_TOTAL: Counter "corewheel_raft_snapshots_sent_total" []
        "Snapshots sent to other members.";
    RAFT_SNAPSHOTS_RECEIVED_TOTAL: Counter "corewheel_raft_snapshots_received_total" []
        "Snapshots received from a leader.";
    RAFT_PEERS_REFUSED_TOTAL: Counter "corewheel_raft_peers_refused_total" []
        "Peer connections refused.";
    RAFT_MESSAGES_DROPPED_TOTAL: Counter "corewheel_raft_messages_dropped_total" []
        "Pub/sub messages that did not reach a peer.";
    RAFT_MEMBER_UP: Gauge "corewheel_raft_member_up" [member, peer]
        "1 if a member is alive, 0 if it is suspect or dead.";
    RAFT_MEMBER_PROBLEM: Gauge "corewheel_raft_member_problem" [member, peer, problem]
        "1 if a member has the named problem; 0 for `none`.";
    RAFT_MEMBER_CLOCK_OFFSET_SECONDS: Gauge "corewheel_raft_member_clock_offset_seconds" [
        member, peer
    ]
        "How far a member's system clock is ahead of this node's.";
    RAFT_MEMBER_LAG_ENTRIES: Gauge "corewheel_raft_member_lag_entries" [member, peer]
        "Committed entries that a member lacks.";
    RAFT_MEMBER_HAS_COPY: Gauge "corewheel_raft_member_has_copy" [member, peer]
        "In an asynchronous group, 1 if a member has all data and leads or receives the stream.";
    RAFT_MEMBER_LAG_BYTES: Gauge "corewheel_raft_member_lag_bytes" [member, peer]
        "On the leader of an asynchronous group, the bytes of writes that a member lacks.";
    RAFT_MEMBER_SILENT_SECONDS: Gauge "corewheel_raft_member_silent_seconds" [member, peer]
        "Time since a member last answered.";
    GROUP_UP: Gauge "corewheel_group_up" [group]
        "1 if this node can reach a group of its sharded cluster, and the group has a leader.";
    GROUP_PARTITIONS: Gauge "corewheel_group_partitions" [group] "Partitions that a group owns.";
    PARTITION_MOVES_REMAINING: Gauge "corewheel_partition_moves_remaining" []
        "Partition moves that are planned or in progress.";
    SQL_CONNECTIONS: Gauge "corewheel_sql_connections" [] "Open SQL sessions.";
    SQL_STATEMENTS_TOTAL: Counter "corewheel_sql_statements_total" [] "SQL statements executed.";
    SQL_STATEMENT_SECONDS_TOTAL: Counter "corewheel_sql_statement_seconds_total" []
        "Time spent on SQL statements, including lock waits.";
    SQL_ERRORS_TOTAL: Counter "corewheel_sql_errors_total" [] "Errors sent to SQL clients.";
    SQL_SERIALIZATION_FAILURES_TOTAL: Counter "corewheel_sql_serialization_failures_total" []
        "SQL errors with SQLSTATE 40001.";
    SQL_DEADLOCKS_TOTAL: Counter "corewheel_sql_deadlocks_total" []
        "SQL errors with SQLSTATE 40P01.";
    SQL_QUERY_TASKS: Gauge "corewheel_sql_query_tasks" []
        "Tasks of distributed queries on this node.";
    SQL_QUERY_SENT_BYTES_TOTAL: Counter "corewheel_sql_query_sent_bytes_total" []
        "Size of the rows that this node's query tasks returned.";
    SQL_QUERY_FALLBACKS_TOTAL: Counter "corewheel_sql_query_fallbacks_total" []
        "Distributed queries that ran on this node alone instead.";
    FUNCTION_COUNTER_TOTAL: Counter "corewheel_function_counter_total" [library, name]
        "What WebAssembly functions gave to counter_add.";
    FUNCTION_GAUGE: Gauge "corewheel_function_gauge" [library, name]
        "What a WebAssembly function last gave to gauge_set.";
    REPLICAS: Gauge "corewheel_replicas" [] "Connected replicas.";
    REPLICATION_OFFSET_BYTES_TOTAL: Counter "corewheel_replication_offset_bytes_total" []
        "Replication stream offset.";
    REPLICA_LAG_SECONDS: Gauge "corewheel_replica_lag_seconds" [replica]
        "Time since a replica's last acknowledgment.";
    REPLICA_SKIPPED_WRITES: Gauge "corewheel_replica_skipped_writes" []
        "Keys and commands from the primary that this replica has not applied since its full sync.";
}
