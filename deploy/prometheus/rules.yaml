# Alerts for a Limpet cluster. docs/cluster/troubleshooting.md has a section for each alert, which explains how to find and fix the problem.
# All nodes of a cluster must belong to the same Prometheus job. If you have several clusters, use a separate job for each.
groups:
  - name: limpet-nodes
    rules:
      - alert: LimpetNodeNotReady
        # A node that is not running only has the metric up. Other jobs have this metric too, so look for jobs that had limpet_ready.
        expr: limpet_ready == 0 or (up == 0 and on (job) last_over_time(limpet_ready[1d]))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} does not serve"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetnodenotready
      - alert: LimpetNoLeader
        # The second part finds clusters in which all nodes are down, so that there are no series.
        expr: sum by (job) (limpet_leader) == 0 or (count by (job) (last_over_time(limpet_leader[1d])) unless count by (job) (limpet_leader))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster {{ $labels.job }} has no leader: nothing is assigned"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetnoleader
      - alert: LimpetManyElections
        # A new or returning node catches up with the elections of the others, so the increase at a single node says nothing.
        expr: max by (job) (limpet_elections_total) - max by (job) (max_over_time(limpet_elections_total[5m] offset 15m)) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} elections in 15 minutes"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetmanyelections
      - alert: LimpetNodeBehind
        expr: max by (job) (limpet_fsm_seq) - on (job) group_right () limpet_fsm_seq > 10000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is {{ $value | humanize }} commands behind"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetnodebehind
      - alert: LimpetDiskFails
        expr: increase(limpet_disk_write_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Writes of the log fail, or come late, at {{ $labels.instance }}"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetdiskfails
      - alert: LimpetDiskSlow
        # A slow follower delays no commit while the other nodes are healthy, so LimpetSlowCommits doesn't show it.
        expr: >-
          histogram_quantile(0.9, rate(limpet_disk_write_duration_seconds_bucket[5m])) > 0.1
          or histogram_quantile(0.9, rate(limpet_disk_write_duration_seconds[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One write of the log in ten takes {{ $value | humanizeDuration }} or more at {{ $labels.instance }}"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetdiskslow
      - alert: LimpetDiskLow
        expr: limpet_disk_free_bytes / limpet_disk_size_bytes < 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free space"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetdisklow
      - alert: LimpetDiskNearlyFull
        expr: limpet_disk_free_bytes / limpet_disk_size_bytes < 0.05
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free space, and the node stops when it is full"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetdisknearlyfull
      - alert: LimpetDiskRefusesCalls
        expr: max by (job) (limpet_disk_refuses_calls) == 1
        labels: {severity: critical}
        annotations:
          summary: "Calls that add stored state fail, because the disk of a node is nearly full"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetdiskrefusescalls
      - alert: LimpetStoredStateDamaged
        # A repair can begin and end between two scrapes, but the disk still needs a look.
        expr: limpet_stored_values_damaged == 1 or increase(limpet_repairs_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged or missing files with stored values"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetstoredstatedamaged
      - alert: LimpetRepairFails
        expr: limpet_repair_failing == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} fails to repair its stored values"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetrepairfails
      - alert: LimpetErasureFails
        expr: limpet_erasure_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails to erase deleted state and to free its space"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpeterasurefails
      - alert: LimpetErasureOverdue
        expr: limpet_erasure_overdue == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may have kept deleted state for longer than erase-within"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpeterasureoverdue
      - alert: LimpetSlowCommits
        # The second part is for Prometheus servers that store native histograms.
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(limpet_commit_duration_seconds_bucket[5m]))) > 0.25
          or histogram_quantile(0.99, sum by (job) (rate(limpet_commit_duration_seconds[5m]))) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One commit in a hundred takes {{ $value | humanizeDuration }} or more"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetslowcommits
      - alert: LimpetSaturated
        expr: max by (job) (limpet_saturated) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader lets new runs in only as others end"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetsaturated
      - alert: LimpetUpgradeUnfinished
        expr: max by (job) (limpet_upgrade_unfinished) == 1
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "The cluster refuses the features of the new release, because the upgrade is unfinished"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetupgradeunfinished
      - alert: LimpetInvariantBroken
        expr: increase(limpet_invariant_breaches_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The state of {{ $labels.instance }} breaks {{ $labels.invariant }}"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetinvariantbroken
      - alert: LimpetCertificateEnds
        expr: 0 < limpet_tls_certificate_expiry_seconds < time() + 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within two weeks"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetcertificateends
      - alert: LimpetBackupOld
        expr: time() - (max by (job) (limpet_backup_timestamp_seconds) > 0) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The newest backup is {{ $value | humanizeDuration }} old"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetbackupold
      - alert: LimpetBackupFails
        # The second part lasts until a backup succeeds. Only the leader makes backups.
        expr: increase(limpet_backup_failures_total[1h]) > 0 or (limpet_backup_failing == 1 and limpet_leader == 1)
        labels: {severity: warning}
        annotations:
          summary: "Backups by {{ $labels.instance }} come to nothing"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetbackupfails
      - alert: LimpetTimersFail
        expr: max by (job) (limpet_stored_timers_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} timers of stored classes keep failing"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpettimersfail
  - name: limpet-limits
    rules:
      - alert: LimpetLimitNear
        # All nodes report the limits of the cluster and of tenants. Only the limits of a node keep the label instance.
        expr: >-
          max by (job, scope, limit) (limpet_limit_used{scope!="node"} / limpet_limit_max) >= 0.8
          or limpet_limit_used{scope="node"} / limpet_limit_max >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.scope }} limit {{ $labels.limit }} are in use"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetlimitnear
      - alert: LimpetLimitCritical
        expr: >-
          max by (job, scope, limit) (limpet_limit_used{scope="cluster"} / limpet_limit_max) >= 0.95
          or limpet_limit_used{scope="node"} / limpet_limit_max >= 0.95
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.scope }} limit {{ $labels.limit }} are in use, and work is refused at 100%"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetlimitcritical
      - alert: LimpetWorkRefused
        expr: sum by (job) (rate(limpet_refusals_total{code="EXHAUSTED"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} calls per second are refused because of a limit"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetworkrefused
  - name: limpet-work
    rules:
      - alert: LimpetPinnedWorkerLost
        expr: max by (job, workflow) (limpet_queue_depth{reason=~"PIN_WORKER_LOST|PIN_STATE_GONE|PIN_STREAM_DOWN"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} task runs of {{ $labels.workflow }} wait for a worker that is gone"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetpinnedworkerlost
      - alert: LimpetWorkerDiskLost
        # A restart or a deploy leaves a disk without a worker for a short time.
        expr: max by (job) (limpet_hard_keys_on_lost_disks) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} keys have their HARD folder on a disk without a worker"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetworkerdisklost
      - alert: LimpetWorkerDiskFull
        # The deletion of SOFT folders often makes room within a minute.
        expr: max by (job) (limpet_full_worker_disks) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} disks of workers have no room for new folders"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetworkerdiskfull
      - alert: LimpetNobodyCanTakeIt
        expr: max by (job, workflow, reason) (limpet_queue_depth{reason=~"NO_WORKER_.*|AFFINITY_UNMET|SLOT_COST_TOO_BIG|PIN_AFFINITY_CONFLICT"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "No worker can take {{ $value }} task runs of {{ $labels.workflow }}: {{ $labels.reason }}"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetnobodycantakeit
      - alert: LimpetLongWait
        # By default, queued work fails after 5 minutes, so the alert must come earlier. An operator has ordered a pause.
        expr: >-
          max by (job, workflow) (limpet_queue_oldest_wait_seconds{reason!="WORKFLOW_PAUSED"}) > 120
          or max by (job, workflow) (limpet_queue_oldest_wait_seconds) > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A task run of {{ $labels.workflow }} has waited for {{ $value | humanizeDuration }}"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetlongwait
      - alert: LimpetTimersLate
        expr: max by (job, class) (limpet_timer_lateness_seconds) > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Timers of {{ $labels.class }} are {{ $value | humanizeDuration }} late"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpettimerslate
      - alert: LimpetStrandedSlots
        expr: max by (job) (limpet_stranded_slots) > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} slots are idle while pinned runs wait for full workers"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetstrandedslots
      - alert: LimpetLeasesLost
        expr: max by (job, cause) (increase(limpet_workers_lost_total[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} workers were lost in 10 minutes: {{ $labels.cause }}"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetleaseslost
      - alert: LimpetKeysEvictedOften
        # All nodes count the same events, so the share needs no max. The second part ignores spaces with few evictions.
        expr: >-
          sum by (job, space) (rate(limpet_sticky_key_ends_total{reason="evicted"}[10m]))
          / sum by (job, space) (rate(limpet_sticky_key_starts_total[10m])) > 0.25
          and max by (job, space) (increase(limpet_sticky_key_ends_total{reason="evicted"}[10m])) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the tasks in the space {{ $labels.space }} evict another sticky key"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetkeysevictedoften
      - alert: LimpetFreeRunsFail
        expr: max by (job, space) (increase(limpet_sticky_key_free_failures_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Free runs fail in the space {{ $labels.space }}, so the state of sticky keys may not be saved"
          runbook_url: https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#limpetfreerunsfail
