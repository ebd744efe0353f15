# Alert rules for Prometheus. Metrics that begin with covey_ come from the agents (port 2377 of every host), those that begin with
# etcd_ from the members (port 2381 on the loopback interface). Every host of a cluster reports on the whole cluster, so rules take
# the worst value.
groups:
  - name: covey
    rules:
      - alert: CoveyClusterUnknown
        expr: min by (cluster) (covey_cluster_health) == 4
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No agent knows the state of cluster {{ $labels.cluster }}."
          remedy: "covey status; covey doctor"
      - alert: CoveyNoQuorum
        expr: max by (cluster) (covey_cluster_health) == 3
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no quorum: nothing can be written."
          remedy: "covey status names the hosts that can restore the quorum."
      - alert: CoveyMembersDown
        expr: max by (cluster) (covey_cluster_voters - covey_cluster_voters_healthy) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} voters of cluster {{ $labels.cluster }} are missing."
          remedy: "Bring the host back, or: covey member replace OLD NEW"
      - alert: CoveyToleranceZero
        expr: min by (cluster) (covey_cluster_tolerance) == 0 and max by (cluster) (covey_cluster_voters) > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} will stop when one more voter fails."
          remedy: "covey status"
      - alert: CoveyNoLeader
        expr: max by (cluster) (covey_cluster_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no leader."
          remedy: "covey status; check clocks, disks and the network between members."
      - alert: CoveyMemberLags
        expr: max by (cluster, member) (covey_member_lag_entries) > 250
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} of cluster {{ $labels.cluster }} is {{ $value }} entries behind."
          remedy: "Check its disk: covey preflight"
      - alert: CoveyMemberDiskSlow
        # Two and a half times the usual storage.maxFsyncP99: above this, covey status reports AT-RISK and a leader steps down.
        expr: covey_member_fsync_seconds > 0.025
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "WAL fsync p99 of cluster {{ $labels.cluster }} on {{ $labels.instance }} is {{ $value }} s."
          remedy: "Find out what else writes to that disk: covey doctor"
      - alert: CoveyMemberRestarts
        expr: increase(covey_member_restarts_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "The member on {{ $labels.instance }} keeps crashing."
          remedy: "journalctl -u covey-server@{{ $labels.cluster }} -x"
      - alert: CoveyBackupMissed
        # A scheduled backup was not verified, or a target is failing.
        expr: covey_member_problem{problem=~"backup.(missed|target)"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a problem with the backups of {{ $labels.cluster }}: {{ $labels.problem }}."
          remedy: "covey backup now shows the reason; journalctl -u covey-backup@{{ $labels.cluster }}"
      - alert: CoveyNoBackup
        expr: covey_member_problem{problem="backup.none"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that no backup of {{ $labels.cluster }} was verified for two intervals."
          remedy: "covey backup now shows the reason; journalctl -u covey-backup@{{ $labels.cluster }}"
      - alert: CoveyBackupOld
        # Uses only the age, so it also fires if the backup worker is down. The threshold is two intervals plus 30 minutes.
        expr: min by (cluster) (covey_backup_age_seconds) > 2 * max by (cluster) (covey_backup_interval_seconds) + 1800
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The last verified backup of {{ $labels.cluster }} is {{ $value | humanizeDuration }} old."
          remedy: "covey status; covey backup now shows why there is no newer one"
      - alert: CoveyMemberAtRisk
        expr: covey_member_problem{problem!~"backup.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The member of {{ $labels.cluster }} on {{ $labels.instance }} is at risk: {{ $labels.problem }}."
          remedy: "covey status shows the remedy; journalctl -u covey-agent -x"
      - alert: CoveyMemberStopped
        expr: covey_member_running == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The member of {{ $labels.cluster }} on {{ $labels.instance }} is not running."
          remedy: "systemctl status covey-server@{{ $labels.cluster }}"
      - alert: CoveyCertificateExpiring
        # A quarter of the usual 30 days.
        expr: min by (cluster, certificate, instance) (covey_certificate_seconds_left) < 7.5 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          remedy: "covey certs renew"
      - alert: CoveyAgentCertificateExpiring
        expr: covey_agent_certificate_seconds_left < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The agent's certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          remedy: "covey enroll HOST"
      - alert: CoveyOperationStuck
        expr: max by (cluster) (covey_operation_open_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: "An operation on cluster {{ $labels.cluster }} has been open for {{ $value | humanizeDuration }}."
          remedy: "covey op show; covey op resume or covey op abort"
      - alert: CoveyEpochConflict
        # Hosts that were offline learn the epoch with the next operation, so only compare while one is open.
        expr: max by (cluster) (covey_operation_open) == 1 and count by (cluster) (count_values by (cluster) ("epoch", covey_operation_epoch)) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The hosts of cluster {{ $labels.cluster }} disagree about the last operation."
          remedy: "covey op ls"
      - alert: CoveyInventoryDiffers
        expr: max by (cluster) (covey_cluster_differences) > 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Cluster {{ $labels.cluster }} differs from its inventory."
          remedy: "covey status shows the differences. Edit the inventory, or run covey apply."
      - alert: CoveyAgentObservationStale
        expr: covey_cluster_observed_age_seconds > 120
        labels: {severity: warning}
        annotations:
          summary: "The agent on {{ $labels.instance }} has not polled cluster {{ $labels.cluster }} for {{ $value | humanizeDuration }}."
          remedy: "systemctl status covey-agent"
      - alert: CoveyPaused
        expr: max by (cluster) (covey_cluster_paused) == 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has been paused for a day."
          remedy: "covey resume"
  - name: covey-members
    rules:
      - alert: CoveyDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.025
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "WAL fsync p99 on {{ $labels.instance }} is {{ $value }} s."
          remedy: "Use a separate disk for the data."
      - alert: CoveyManyElections
        expr: increase(etcd_server_leader_changes_seen_total[15m]) >= 4
        labels: {severity: warning}
        annotations:
          summary: "The leader has changed {{ $value }} times in 15 minutes."
          remedy: "The cause is a slow disk, a lossy network, or a value of spec.tuning.election that is too short."
      - alert: CoveyStoreNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The store on {{ $labels.instance }} is at {{ $value | humanizePercentage }} of its quota."
          remedy: "Compact and defragment, or raise spec.storage.quota."
      - alert: CoveyProposalsFail
        expr: rate(etcd_server_proposals_failed_total[15m]) > 0.1
        labels: {severity: warning}
        annotations:
          summary: "Proposals fail on {{ $labels.instance }}."
          remedy: "covey status"
