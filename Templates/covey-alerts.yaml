# Alert rules for the job that `covey inventory scrape-config` prints. Page on severity critical: those rules exclude each other, so that one
# failure causes one page. Their order matters. Every host reports on the whole cluster, and one that is cut off sees too little, so the
# rules use the best recent view: a voter that serves a linearizable read proves a quorum.
groups:
  - name: covey
    rules:
      - record: cluster:covey_targets:count
        expr: count by (cluster) (up{job=~"covey-.+", cluster!=""})
      - record: cluster:covey_voters_serving:max
        expr: max by (cluster) (covey_cluster_voters_healthy and covey_cluster_observed_age_seconds < 60)
      - alert: CoveyAlarm
        expr: max by (cluster, alarm) (covey_cluster_alarm) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} refuses writes because of the alarm {{ $labels.alarm }}."
          remedy: "covey status"
          runbook_url: docs/how-to/alert-runbooks.md#coveyalarm
      - alert: CoveyNoQuorum
        # It keeps firing until a voter serves again, so that the loss of the remaining hosts does not resolve it.
        expr: |
          (
            cluster:covey_voters_serving:max == 0 and on (cluster) (covey_cluster_health == 3 or max by (cluster) (etcd_server_has_leader) == 0)
            or cluster:covey_targets:count and on (cluster) ALERTS{alertname="CoveyNoQuorum", alertstate="firing"}
          )
          unless on (cluster) (cluster:covey_voters_serving:max > 0 or covey_cluster_alarm{alarm="CORRUPT"} == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no quorum: nothing can be written."
          remedy: "covey status names the hosts that can restore the quorum."
          runbook_url: docs/how-to/alert-runbooks.md#coveynoquorum
      - alert: CoveyClusterUnreachable
        expr: |
          cluster:covey_targets:count
          unless on (cluster) (covey_cluster_health or ALERTS{alertname="CoveyNoQuorum", alertstate="firing"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No host with a member of cluster {{ $labels.cluster }} responds to Prometheus."
          remedy: "covey doctor"
          runbook_url: docs/how-to/alert-runbooks.md#coveyclusterunreachable
      - alert: CoveyClusterUnknown
        expr: |
          count by (cluster) (covey_cluster_health)
          unless on (cluster) (covey_cluster_health < 4 and covey_cluster_observed_age_seconds < 60)
          unless on (cluster) (ALERTS{alertname="CoveyNoQuorum", alertstate="firing"} or covey_cluster_alarm{alarm="CORRUPT"} == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No agent knows the state of cluster {{ $labels.cluster }}."
          remedy: "covey status; covey doctor"
          runbook_url: docs/how-to/alert-runbooks.md#coveyclusterunknown
      - alert: CoveyNotScraped
        expr: absent(cluster:covey_targets:count)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no Covey targets, so no other alert can fire."
          remedy: "covey inventory scrape-config"
          runbook_url: docs/how-to/alert-runbooks.md#coveynotscraped
      - alert: CoveyMemberAtRisk
        # A crash loop is reported only if the host names no cause.
        expr: |
          (
            covey_member_problem{problem!~"backup.*|space.growth|healing.blocked|ca.expiry|certificate.renewal|unit.restarts"} > 0
            or on (cluster, instance) covey_member_problem{problem="unit.restarts"} > 0
          )
          unless on (cluster) ALERTS{alertname="CoveyNoQuorum", alertstate="firing"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The member of {{ $labels.cluster }} on {{ $labels.instance }} is at risk: {{ $labels.problem }}."
          remedy: "covey status shows the remedy; journalctl -u covey-agent -x"
          runbook_url: docs/how-to/alert-runbooks.md#coveymemberatrisk
      - alert: CoveyToleranceZero
        # Not if CoveyMemberAtRisk already says why the voter is missing.
        expr: |
          cluster:covey_voters_serving:max == max by (cluster) (covey_cluster_quorum) > 1
          unless on (cluster) (ALERTS{alertname="CoveyMemberAtRisk", alertstate="firing"} unless on (instance) etcd_server_has_leader == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} will stop when one more voter fails."
          remedy: "covey doctor"
          runbook_url: docs/how-to/alert-runbooks.md#coveytolerancezero
      - alert: CoveyNoBackup
        # The age also covers a backup worker that is down. Without a quorum, no backup is expected.
        expr: |
          (
            max by (cluster) (covey_member_problem{problem="backup.none"}) > 0
            or min by (cluster) (covey_backup_age_seconds) > 2 * max by (cluster) (covey_backup_interval_seconds) + 1800
          )
          and on (cluster) cluster:covey_voters_serving:max > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No backup of cluster {{ $labels.cluster }} was verified for two intervals."
          remedy: "covey backup now shows the reason; journalctl -u covey-backup@{{ $labels.cluster }}"
          runbook_url: docs/how-to/alert-runbooks.md#coveynobackup
      - alert: CoveyMembersDown
        expr: max by (cluster) (covey_cluster_voters) - cluster:covey_voters_serving:max > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} voters of cluster {{ $labels.cluster }} are missing."
          remedy: "Bring the host back, or: covey member replace OLD NEW"
          runbook_url: docs/how-to/alert-runbooks.md#coveymembersdown
      - alert: CoveyAgentDown
        expr: up{job=~"covey-.+"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The agent of cluster {{ $labels.cluster }} on {{ $labels.instance }} does not respond to Prometheus."
          remedy: "covey doctor"
          runbook_url: docs/how-to/alert-runbooks.md#coveyagentdown
      - alert: CoveyLinkBroken
        expr: |
          (
            covey_cluster_voters_healthy < covey_cluster_voters
            or on (instance) sum without (Local, Remote) (etcd_network_active_peers > bool 0) < covey_cluster_voters - 1
          )
          and on (cluster) cluster:covey_voters_serving:max == max by (cluster) (covey_cluster_voters)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "All voters of cluster {{ $labels.cluster }} serve, but {{ $labels.instance }} does not reach all of them."
          remedy: "covey doctor names the link."
          runbook_url: docs/how-to/alert-runbooks.md#coveylinkbroken
      - alert: CoveyQuotaSoonReached
        expr: max by (cluster) (covey_member_problem{problem="space.growth"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "At its current growth, cluster {{ $labels.cluster }} will soon reach its quota."
          remedy: "covey ctl du; delete keys, or raise spec.storage.quota."
          runbook_url: docs/how-to/alert-runbooks.md#coveyquotasoonreached
      - alert: CoveyHealingBlocked
        expr: max by (cluster) (covey_member_problem{problem="healing.blocked"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} cannot repair itself and needs a person."
          remedy: "covey status shows the reason."
          runbook_url: docs/how-to/alert-runbooks.md#coveyhealingblocked
      - alert: CoveyCAExpiring
        expr: max by (cluster) (covey_member_problem{problem="ca.expiry"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A CA of cluster {{ $labels.cluster }} expires soon."
          remedy: "covey certs cas; covey certs rotate-ca"
          runbook_url: docs/how-to/alert-runbooks.md#coveycaexpiring
      - alert: CoveyWebhookFailing
        expr: covey_webhook_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent on {{ $labels.instance }} cannot deliver to its webhook."
          remedy: "journalctl -u covey-agent"
          runbook_url: docs/how-to/alert-runbooks.md#coveywebhookfailing
      - alert: CoveyMemberMetricsMissing
        expr: covey_member_metrics_up == 0 and covey_member_running == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The member on {{ $labels.instance }} runs, but its agent cannot read its metrics."
          remedy: "covey doctor; check spec.network.metrics."
          runbook_url: docs/how-to/alert-runbooks.md#coveymembermetricsmissing
      - alert: CoveyMemberLags
        expr: max by (cluster, member) (covey_member_lag_entries) > 250
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} of cluster {{ $labels.cluster }} is {{ $value }} entries behind."
          remedy: "Check its disk: covey host preflight"
          runbook_url: docs/how-to/alert-runbooks.md#coveymemberlags
      - alert: CoveyMemberDiskSlow
        # Two and a half times the usual storage.maxFsyncP99: above this, covey status reports AT-RISK and a leader steps down.
        expr: covey_member_fsync_seconds > 0.025
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "WAL fsync p99 of cluster {{ $labels.cluster }} on {{ $labels.instance }} is {{ $value }} s."
          remedy: "Find out what else writes to that disk: covey doctor"
          runbook_url: docs/how-to/alert-runbooks.md#coveymemberdiskslow
      - alert: CoveyMemberRestarts
        expr: increase(covey_member_restarts_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "The member on {{ $labels.instance }} keeps crashing."
          remedy: "journalctl -u covey-server@{{ $labels.cluster }} -x"
          runbook_url: docs/how-to/alert-runbooks.md#coveymemberrestarts
      - alert: CoveyBackupMissed
        # A scheduled backup was not verified, or a target is failing or has damaged a file.
        expr: covey_member_problem{problem=~"backup.(missed|target|damaged)"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a problem with the backups of {{ $labels.cluster }}: {{ $labels.problem }}."
          remedy: "covey backup now shows the reason; journalctl -u covey-backup@{{ $labels.cluster }}"
          runbook_url: docs/how-to/alert-runbooks.md#coveybackupmissed
      - alert: CoveyMemberStopped
        expr: covey_member_running == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The member of {{ $labels.cluster }} on {{ $labels.instance }} is not running."
          remedy: "systemctl status covey-server@{{ $labels.cluster }}"
          runbook_url: docs/how-to/alert-runbooks.md#coveymemberstopped
      - alert: CoveyRenewalFailing
        expr: covey_member_problem{problem="certificate.renewal"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificates on {{ $labels.instance }} cannot be renewed."
          remedy: "covey status shows the reason"
          runbook_url: docs/how-to/alert-runbooks.md#coveyrenewalfailing
      - alert: CoveyCertificateExpiring
        # A quarter of the usual 30 days.
        expr: min by (cluster, certificate, instance) (covey_certificate_seconds_left) < 7.5 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          remedy: "covey certs renew"
          runbook_url: docs/how-to/alert-runbooks.md#coveycertificateexpiring
      - alert: CoveyAgentCertificateExpiring
        expr: covey_agent_certificate_seconds_left < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The agent's certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          remedy: "covey host enroll HOST"
          runbook_url: docs/how-to/alert-runbooks.md#coveyagentcertificateexpiring
      - alert: CoveyOperationStuck
        expr: max by (cluster) (covey_operation_open_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: "An operation on cluster {{ $labels.cluster }} has been open for {{ $value | humanizeDuration }}."
          remedy: "covey op show; covey op resume or covey op abort"
          runbook_url: docs/how-to/alert-runbooks.md#coveyoperationstuck
      - alert: CoveyEpochConflict
        # Hosts that were offline learn the epoch with the next operation, so only compare while one is open.
        expr: max by (cluster) (covey_operation_open) == 1 and count by (cluster) (count_values by (cluster) ("epoch", covey_operation_epoch)) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The hosts of cluster {{ $labels.cluster }} disagree about the last operation."
          remedy: "covey op ls"
          runbook_url: docs/how-to/alert-runbooks.md#coveyepochconflict
      - alert: CoveyInventoryDiffers
        expr: max by (cluster) (covey_cluster_differences) > 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Cluster {{ $labels.cluster }} differs from its inventory."
          remedy: "covey status shows the differences. Edit the inventory, or run covey apply."
          runbook_url: docs/how-to/alert-runbooks.md#coveyinventorydiffers
      - alert: CoveyAgentObservationStale
        expr: covey_cluster_observed_age_seconds > 120
        labels: {severity: warning}
        annotations:
          summary: "The agent on {{ $labels.instance }} has not polled cluster {{ $labels.cluster }} for {{ $value | humanizeDuration }}."
          remedy: "systemctl status covey-agent"
          runbook_url: docs/how-to/alert-runbooks.md#coveyagentobservationstale
      - alert: CoveyPaused
        expr: max by (cluster) (covey_cluster_paused) == 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has been paused for a day."
          remedy: "covey op unpause"
          runbook_url: docs/how-to/alert-runbooks.md#coveypaused
  - name: covey-members
    rules:
      - alert: CoveyDiskSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.025
          unless on (instance) covey_member_fsync_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "WAL fsync p99 on {{ $labels.instance }} is {{ $value }} s."
          remedy: "Use a separate disk for the data."
          runbook_url: docs/how-to/alert-runbooks.md#coveydiskslow
      - alert: CoveyManyElections
        expr: increase(etcd_server_leader_changes_seen_total[15m]) >= 4
        labels: {severity: warning}
        annotations:
          summary: "The leader has changed {{ $value }} times in 15 minutes."
          remedy: "The cause is a slow disk, a lossy network, or a value of spec.tuning.election that is too short."
          runbook_url: docs/how-to/alert-runbooks.md#coveymanyelections
      - alert: CoveyStoreNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The store on {{ $labels.instance }} is at {{ $value | humanizePercentage }} of its quota."
          remedy: "Compact and defragment, or raise spec.storage.quota."
          runbook_url: docs/how-to/alert-runbooks.md#coveystorenearlyfull
      - alert: CoveyProposalsFail
        expr: rate(etcd_server_proposals_failed_total[15m]) > 0.1
        labels: {severity: warning}
        annotations:
          summary: "Proposals fail on {{ $labels.instance }}."
          remedy: "covey status"
          runbook_url: docs/how-to/alert-runbooks.md#coveyproposalsfail
