# Prometheus alerting rules. They expect a job named `corewheel` that scrapes /metrics on each server, as the Helm chart sets up.
groups:
  - name: corewheel
    rules:
      - alert: CorewheelDown
        expr: up{job="corewheel"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "See `journalctl -u corewheel` or the container log. If the server reports a damaged file, run `corewheel check`."
      - alert: CorewheelLoadingLong
        expr: corewheel_loading == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been loading data for 15 minutes"
          description: "INFO persistence shows progress and the estimated time remaining."
      - alert: CorewheelCertificateExpiresSoon
        expr: corewheel_certificate_expiry_time_seconds - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate in {{ $labels.setting }} of {{ $labels.instance }} has expired, or expires within a week"
          description: "New TLS connections fail once it has expired. Replace its files; the server reloads them."
      - alert: CorewheelMemoryNearlyFull
        expr: corewheel_memory_used_bytes / corewheel_memory_max_bytes > 0.9 unless on (job, instance) corewheel_spill_capacity_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory"
          description: "This is normal for a cache with an eviction policy. Without one, writes will fail with OOM: raise maxmemory or set maxmemory-policy."
      - alert: CorewheelMemoryFull
        expr: corewheel_memory_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has reached maxmemory and refuses to add data"
          description: "No key can be evicted. Delete data, raise maxmemory or set maxmemory-policy."
      - alert: CorewheelNamespaceFull
        expr: corewheel_memory_full_namespaces > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} namespaces of {{ $labels.instance }} have reached max-memory and refuse to add data"
          description: "NAMESPACE LIST shows them. Delete data, raise the quota or give the namespace an eviction policy."
      - alert: CorewheelMemoryFullSoon
        expr: corewheel_memory_full_in_seconds < 14400 and on (job, instance) corewheel_memory_evicts == 0 unless on (job, instance) corewheel_spill_capacity_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will run out of memory in {{ $value | humanizeDuration }}"
          description: "Eviction is off, so writes will fail with OOM. Inspect BIGKEYS, then raise maxmemory, set TTLs or set maxmemory-policy."
      - alert: CorewheelColdDataNearlyFull
        expr: corewheel_spill_live_bytes / corewheel_spill_capacity_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its space for cold data"
          description: "This is normal for a cache with an eviction policy. Without one, writes will fail with OOM: raise disk-limit or delete data."
      - alert: CorewheelColdDataFailing
        expr: corewheel_spill_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot move cold data to disk"
          description: "The node can only use its memory. The log names the error: free space in the data directory or replace the disk."
      - alert: CorewheelDiskFullSoon
        expr: corewheel_disk_full_in_seconds < 14400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will run out of disk space in {{ $value | humanizeDuration }}"
          description: "Writes will be rejected. Run BGSAVE to truncate the WAL, or free space in the data directory."
      - alert: CorewheelWritesRefused
        expr: corewheel_log_refuses_writes == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes because its disk is full"
          description: "Reads still work. Free space in the data directory; writes resume automatically."
      - alert: CorewheelSnapshotFailed
        expr: corewheel_snapshot_failed == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last snapshot on {{ $labels.instance }} failed"
          description: "The WAL grows until a snapshot succeeds. See the server log for the cause."
      - alert: CorewheelCoreSaturated
        expr: corewheel_core_utilization_ratio > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Core {{ $labels.core }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} busy"
          description: "Expect higher latency. If only one core is busy, check HOTKEYS and SLOWLOG. If all are, add cores."
      - alert: CorewheelArchiveGap
        expr: increase(corewheel_archive_gaps_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} deleted WAL that was not archived"
          description: "The time between the last upload and the newest snapshot cannot be restored. Make the archive available again."
      - alert: CorewheelArchiveBehind
        expr: corewheel_archive_lag_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The WAL archive of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "Newer writes cannot be restored if the machine is lost. INFO persistence shows the last archiving error."
      - alert: CorewheelRegionBehind
        expr: corewheel_region_link_up == 0 or corewheel_region_lag_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Region {{ $labels.region }} is not getting the changes of namespace {{ $labels.namespace }}"
          description: "Unsent keys cannot be evicted. corewheel region status shows the cause."
      - alert: CorewheelSinkBehind
        expr: corewheel_sink_lag_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Sink {{ $labels.sink }} is {{ $value | humanizeDuration }} behind"
          description: "Unsent keys cannot be evicted. Start its connector, or drop the sink if it is retired."
      - alert: CorewheelSinkDown
        expr: >-
          max by (job, namespace, sink) (corewheel_sink_lag_seconds) > 60 and on (job, namespace, sink)
          label_replace(max by (job, namespace, name) (corewheel_connector_up{kind="sink"}) == 0, "sink", "$1", "name", "(.*)")
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Sink {{ $labels.sink }} has unsent changes and no working connector"
          description: "Start its connector, or check its log and its database."
      - alert: CorewheelReadThroughDown
        expr: min by (job, namespace, sink) (corewheel_sink_read_through_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Read-through sink {{ $labels.sink }} has no working connector"
          description: "Commands on keys that are not in memory fail. Start its connector, or check its log and its database."
      - alert: CorewheelReadThroughFailing
        expr: sum by (job, namespace, sink) (increase(corewheel_sink_loads_total{outcome="failed"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Read-through sink {{ $labels.sink }} keeps failing to load keys"
          description: "Its database may be slow, a row invalid, or memory full. The clients' errors name the cause."
      - alert: CorewheelMirrorDown
        expr: max by (job, namespace, name) (corewheel_connector_up{kind="mirror"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.name }} has no running connector"
          description: "Clients read outdated data, and its slot retains WAL. Start it, or run CONNECTOR DROP if it is retired."
      - alert: CorewheelMirrorBehind
        expr: max by (job, namespace, mirror) (corewheel_mirror_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind"
          description: "`corewheel doctor` shows its last error."
      - alert: CorewheelMirrorCopying
        expr: max by (job, namespace, mirror) (corewheel_mirror_copying_tables) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has been copying for an hour"
          description: "The keys of those tables may be outdated. The connector's log shows its progress, or what it waits for."
      - alert: CorewheelMirrorRejectsRows
        expr: max by (job, namespace, mirror) (corewheel_mirror_rejected_rows) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has set {{ $value }} rows aside"
          description: "Corewheel rejected them or the filter failed, so they have no keys. The connector's log names each row and the cause."
      - alert: CorewheelLoginsFail
        expr: rate(corewheel_access_denied_total{reason="login"}[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than one failed login per second on {{ $labels.instance }}"
          description: "ACL LOG shows the client addresses and usernames."
      - alert: CorewheelNoLeader
        expr: corewheel_raft_has_leader == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a leader"
          description: "If every node reports this, the replica set is unavailable. `corewheel cluster status` shows which members are missing."
      - alert: CorewheelGroupDown
        expr: corewheel_group_up == 0 and on (job, instance) corewheel_raft_is_leader == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a leader of group {{ $labels.group }}"
          description: "That group's partitions may be unavailable. Run `corewheel cluster status` on its nodes."
      - alert: CorewheelMemberDown
        expr: corewheel_raft_member_up == 0 and on (job, instance) corewheel_raft_is_leader == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The leader {{ $labels.instance }} cannot reach {{ $labels.peer }}"
          description: "Restart the node, or replace it and run `corewheel cluster remove`."
      - alert: CorewheelMemberUnhealthy
        expr: max by (job, peer, problem) (corewheel_raft_member_problem{problem!~"learner|lagging"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The member {{ $labels.peer }} has the problem {{ $labels.problem }}"
          description: "`corewheel status` on any node names the remedy. Do not restart other members meanwhile."
      - alert: CorewheelMemberSettingsDiffer
        expr: corewheel_raft_differing_settings > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The members in the replica set of {{ $labels.instance }} have different limits or policies"
          description: "What data survives depends on which member leads. `corewheel status` names the settings."
      - alert: CorewheelMemberCatchingUp
        expr: max by (job, peer) (corewheel_raft_member_problem{problem=~"learner|lagging"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The member {{ $labels.peer }} has not caught up with the leader"
          description: "Check its disk, its CPU and its network. Do not restart other members meanwhile."
      - alert: CorewheelMemberLagging
        expr: corewheel_raft_member_lag_entries > 10000 and on (job, instance) corewheel_raft_is_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} log entries behind the leader"
          description: "Check its disk and its network."
      - alert: CorewheelFrequentElections
        expr: increase(corewheel_raft_leader_changes_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw more than five leader changes in 15 minutes"
          description: "See `corewheel cluster history`. Look for CPU starvation, slow disks and packet loss, or raise peer-election-ms."
