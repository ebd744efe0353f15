# Alert rules for the job that `covey inventory scrape-config` prints. Page on severity critical: those rules exclude each other, so that one
# failure causes one page. Their order matters. Every host reports on the whole cluster, and one that is cut off sees too little, so the
# rules use the best recent view: a voter that serves a linearizable read proves a quorum. The agents judge the cluster. These rules only
# select their findings, and add what no agent can know.
groups:
  - name: covey
    rules:
      - record: cluster:covey_targets:count
        expr: count by (cluster) (up{job=~"covey-.+", cluster!=""})
      - record: cluster:covey_voters_serving:max
        expr: max by (cluster) (covey_cluster_voters_healthy and covey_cluster_observed_age_seconds < 60)
      - record: cluster:covey_health:min
        expr: min by (cluster) (covey_cluster_health and covey_cluster_observed_age_seconds < 60)
      - record: cluster_code_member:covey_finding:max
        expr: |
          max by (cluster, code, member) (
            covey_cluster_finding and on (cluster, instance) (covey_cluster_health < 3 and covey_cluster_observed_age_seconds < 60)
          )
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
      - alert: CoveyAtRisk
        expr: |
          cluster_code_member:covey_finding:max{code!~"alarm.*"} == 2 and on (cluster) cluster:covey_health:min == 2
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} is at risk: {{ $labels.code }} {{ $labels.member }}"
          remedy: "covey status"
          runbook_url: docs/how-to/alert-runbooks.md#coveyatrisk
      - alert: CoveyDegraded
        expr: cluster_code_member:covey_finding:max == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} needs attention: {{ $labels.code }} {{ $labels.member }}"
          remedy: "covey status"
          runbook_url: docs/how-to/alert-runbooks.md#coveydegraded
      - alert: CoveyHostsDisagree
        expr: covey_cluster_health > on (cluster) group_left cluster:covey_health:min
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees less of cluster {{ $labels.cluster }} than another host."
          remedy: "covey doctor names the link."
          runbook_url: docs/how-to/alert-runbooks.md#coveyhostsdisagree
      - alert: CoveyAgentDown
        expr: up{job=~"covey-.+"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The agent of cluster {{ $labels.cluster }} on {{ $labels.instance }} does not respond to Prometheus."
          remedy: "covey doctor"
          runbook_url: docs/how-to/alert-runbooks.md#coveyagentdown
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
      - alert: CoveyOperationStuck
        # The agents report an operation whose command has ended. This one is still running.
        expr: |
          max by (cluster) (covey_operation_open_seconds) > 3600
          unless on (cluster) cluster_code_member:covey_finding:max{code="operation.open"}
        labels: {severity: warning}
        annotations:
          summary: "An operation on cluster {{ $labels.cluster }} has been open for {{ $value | humanizeDuration }}."
          remedy: "covey op show; covey op resume or covey op abort"
          runbook_url: docs/how-to/alert-runbooks.md#coveyoperationstuck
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
      - alert: CoveyManyElections
        expr: increase(etcd_server_leader_changes_seen_total[15m]) >= 4
        labels: {severity: warning}
        annotations:
          summary: "The leader has changed {{ $value }} times in 15 minutes."
          remedy: "The cause is a slow disk, a lossy network, or a value of spec.tuning.election that is too short."
          runbook_url: docs/how-to/alert-runbooks.md#coveymanyelections
      - alert: CoveyProposalsFail
        expr: rate(etcd_server_proposals_failed_total[15m]) > 0.1
        labels: {severity: warning}
        annotations:
          summary: "Proposals fail on {{ $labels.instance }}."
          remedy: "covey status"
          runbook_url: docs/how-to/alert-runbooks.md#coveyproposalsfail
