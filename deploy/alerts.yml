# Alerts for Ringwise, one for each kind of thing that needs a person. `description` says what to do.
# They expect that Prometheus scrapes the nodes under the job name "ringwise".
# Checked by: promtool test rules deploy/alerts.test.yml
groups:
  - name: ringwise
    rules:
      - alert: RingwiseNodeDown
        expr: up{job="ringwise"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            The process has ended, or the machine or the network is down. Read the end of the node's log, then start it again on its
            data directory. If its disk is lost, `ringwise status` names the next step.

      - alert: RingwiseNotReady
        expr: ringwise_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} should get no requests"
          description: >-
            The node runs, but is cut off, or serves less than another one. `GET /ready` on its HTTP port says why.

      - alert: RingwiseNoQuorum
        expr: ringwise_quorum == 0 unless ringwise_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot serve quorums, and no other node can do better"
          description: >-
            Some keys lack a majority of their owners, or all nodes refuse writes. `ringwise status` says what is wrong and what
            to do.

      - alert: RingwiseSevereCondition
        expr: ringwise_condition{severity="severe"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses requests: {{ $labels.name }}"
          description: >-
            The node has found a fault because of which it refuses requests. `ringwise status` says what is wrong and what to do.

      - alert: RingwiseCondition
        expr: ringwise_condition{severity="warning", name!~"member_outdated|member_duplicated|cluster_forked"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs attention: {{ $labels.name }}"
          description: >-
            The node has found a fault and still serves. `ringwise status` says what is wrong and what to do.

      - alert: RingwiseCopyRefused
        expr: ringwise_condition{name=~"member_outdated|member_duplicated|cluster_forked"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused a copy of a data directory: {{ $labels.name }}"
          description: >-
            A node has started on a snapshot or a clone of a member's disk. `ringwise status` says which, and what to do.

      - alert: RingwiseSheddingLoad
        expr: rate(ringwise_admission_dropped_total[2m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is overloaded, and drops {{ $value | humanize }} requests a second"
          description: >-
            Requests wait for so long that their clients leave. The node serves as many as it can, and recovers by itself when the
            load falls. Send fewer requests, or add nodes. `ringwise hot` shows the busiest keys.

      - alert: RingwiseMemberUnreachable
        expr: sum by (job, instance) (ringwise_members) > on (job, instance) ringwise_members_reachable
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not reached all members for 15 minutes"
          description: >-
            A member is down or stopped, or the network between the nodes is cut. `ringwise status` names it. Start it again; if its
            disk is lost, follow the next step there. Hints and tombstones pile up until then.

      - alert: RingwiseRequestsRefused
        expr: >-
          sum by (job, instance) (rate(ringwise_errors_total{code=~"NOQUORUM|UNKNOWN|TRYAGAIN|CLUSTERDOWN|READONLYNODE|CLOCKSKEW|TOOLATE|DAMAGED"}[5m]))
          > 0.01 * sum by (job, instance) (rate(ringwise_commands_total[5m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} fails more than 1% of its commands"
          description: >-
            Clients get errors that are not their own mistakes. The panel "Errors by code" shows which. NOQUORUM and UNKNOWN: owners do
            not answer. TRYAGAIN: the node has too much to do. For all other codes, `ringwise status` says what is wrong.

      - alert: RingwiseEventLoopBlocked
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(ringwise_event_loop_lag_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps requests waiting for {{ $value | humanizeDuration }}"
          description: >-
            The node looks at new requests late, so all of its clients wait. If the node uses a whole core, it gets too many requests.
            If it uses less, the machine has too little processor time or memory.

      - alert: RingwiseDiskFull
        expr: ringwise_disk_free_bytes < 0.1 * ringwise_disk_size_bytes
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left"
          description: >-
            Less than a tenth of the disk is free. A node that cannot write refuses all writes, and compaction needs room to give space
            back. Make room, or enlarge the disk.

      - alert: RingwiseDiskNearReserve
        expr: ringwise_disk_free_bytes < 1.5 * ringwise_disk_reserve_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left, and needs most of it as its reserve"
          description: >-
            Flushes and compactions need the reserve. When the disks of several nodes are down to it, writes that add data are refused.
            Delete keys, add nodes, or enlarge the disk.

      - alert: RingwiseGrowthRefused
        expr: ringwise_growth_refused == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes that add data, because disks are full"
          description: >-
            Clients get OOM. Reads and deletions go on. `ringwise status` names the full disks. Delete keys, add nodes, or enlarge the
            disks, and writes go on by themselves.

      - alert: RingwiseConnectionsNearLimit
        expr: ringwise_connections > 0.8 * ringwise_connections_max
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} connections of {{ $labels.protocol }} clients"
          description: >-
            The node has more than four fifths of the connections that it takes, and will refuse further ones. Let clients share
            connections, or spread them over more nodes. If `ulimit -n` (LimitNOFILE of systemd) is below 13,000, raise it and restart
            the node.

      - alert: RingwiseFlushesBehind
        expr: ringwise_flush_pressure_ratio > 1.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets more writes than its disk takes"
          description: >-
            The memtable is more than 1.5 times as large as it should be. From twice the right size on, writes are refused. Write less,
            use a faster disk, or look for other programs that keep the disk busy.

      - alert: RingwiseHintsNearLimit
        expr: ringwise_hints > 0.8 * ringwise_hints_max
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value | humanize }} hints"
          description: >-
            The node has nearly as many hints as it may keep for members that are away. At the limit, it no longer keeps writes for them,
            and writes may be refused. Bring the members back, or replace them.

      - alert: RingwiseTombstonesStuck
        expr: ringwise_tombstones > 100000 and increase(ringwise_tombstones_collected_total[6h]) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value | humanize }} tombstones and collects none"
          description: >-
            Deleted and expired records are removed from the disks only while all members are up, because a member that is away may still
            have the old value. `ringwise status` names this member. Start it again, or replace it.

      - alert: RingwiseBootstrapStalled
        expr: ringwise_bootstrap_active == 1 and increase(ringwise_bootstrap_keys_received_total[30m]) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has stopped copying data that it is to own"
          description: >-
            A node that replaces a lost member, or gets slots of other members, copies their data from the present owners. `ringwise
            status` names the owners that it waits for. Start them.

      # The limit suits one backup a day. With a backup every ten minutes, an hour is better.
      # In both alerts, a time that is more than five minutes in the future counts as none.
      - alert: RingwiseBackupOld
        expr: >-
          time() - max by (cluster) (
          (ringwise_backup_timestamp_seconds{kind="good"} > 0 <= time() + 300)
          * on (job, instance) group_left (cluster) ringwise_node_info
          ) > 26 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last good backup of cluster {{ $labels.cluster }} is {{ $value | humanizeDuration }} old"
          description: >-
            Backups fail, do not run, or lack so many members that writes may be missing. Read the log of ringwise-backup.service or of
            the CronJob. `ringwise backups` lists those that exist.

      - alert: RingwiseNoBackup
        expr: >-
          max by (cluster) (
          ringwise_backup_timestamp_seconds{kind="good"} * (ringwise_backup_timestamp_seconds{kind="good"} <= bool time() + 300)
          * on (job, instance) group_left (cluster) ringwise_node_info
          ) == 0
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "No node of cluster {{ $labels.cluster }} knows of a good backup"
          description: >-
            No backup is scheduled, or none has succeeded yet. Read the log of ringwise-backup.service or of the CronJob. If the cluster
            needs no backups, silence this alert.

      - alert: RingwiseMergeFunctionFails
        expr: increase(ringwise_merges_failed_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot merge the siblings of some keys"
          description: >-
            The merge function of a bucket fails, so its readers get all siblings. `ringwise status` shows the last error.
            Fix the function and restart the node.

      - alert: RingwiseDotCollision
        expr: ringwise_dot_collisions_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has seen one version name with two contents"
          description: >-
            Two nodes write under one identity, most likely because a data directory was copied and both copies run. Stop one of them. Both
            values are kept as siblings.

      - alert: RingwiseTopologyDiffers
        expr: >-
          max by (cluster) (ringwise_topology_epoch * on (job, instance) group_left (cluster) ringwise_node_info)
          > min by (cluster) (ringwise_topology_epoch * on (job, instance) group_left (cluster) ringwise_node_info)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The nodes of cluster {{ $labels.cluster }} follow different topologies"
          description: >-
            A node has not learnt of the last change of the members or buckets for 15 minutes. `ringwise status` on each node shows the
            epoch that it follows. The node with the lowest epoch is behind. Look for a broken connection to this node, and restart the
            node.

      - alert: RingwiseRestarts
        expr: changes(process_start_time_seconds{job="ringwise"}[30m]) > 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} was started {{ $value }} times in half an hour"
          description: >-
            The process ends again and again. The end of its log says why; with exit code 70 it has found a mistake in its own state.
