# Rendered from the inventory of cluster main, digest 7a3921ba4808. Changes here are lost.
name: "kv1"
data-dir: "/var/lib/covey/main"
ack-watermark-file: "/var/lib/covey-watermarks/main/watermark"
listen-client-urls: "https://10.0.0.11:2379"
advertise-client-urls: "https://10.0.0.11:2379"
listen-peer-urls: "https://10.0.0.11:2380"
initial-advertise-peer-urls: "https://10.0.0.11:2380"
listen-metrics-urls: "http://127.0.0.1:2381"
initial-cluster: "kv1=https://10.0.0.11:2380,kv2=https://10.0.0.12:2380,kv3=https://10.0.0.13:2380"
initial-cluster-state: "new"
initial-cluster-token: "token-1"
strict-reconfig-check: true
quota-backend-bytes: 8589934592
heartbeat-interval: 100
election-timeout: 1000
pre-vote: true
snapshot-count: 10000
max-request-bytes: 1572864
max-txn-ops: 128
auto-compaction-mode: "periodic"
auto-compaction-retention: "1h0m0s"
feature-gates: "InitialCorruptCheck=true"
corrupt-check-time: 14400000000000
tls-min-version: "TLS1.2"
log-level: "info"
log-format: "json"
log-outputs: ["default"]
client-transport-security:
  cert-file: "/etc/covey/main/tls/server.crt"
  key-file: "/etc/covey/main/tls/server.key"
  client-cert-auth: true
  trusted-ca-file: "/etc/covey/main/tls/client-ca.crt"
peer-transport-security:
  cert-file: "/etc/covey/main/tls/peer.crt"
  key-file: "/etc/covey/main/tls/peer.key"
  client-cert-auth: true
  trusted-ca-file: "/etc/covey/main/tls/peer-ca.crt"
