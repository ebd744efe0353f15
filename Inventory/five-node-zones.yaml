# Five voters in three zones, so that the cluster survives the loss of any zone. Data and log have disks of their own, and clients
# use host names.
apiVersion: covey/v1
kind: Cluster
metadata: {name: prod-eu, generation: 1}
spec:
  hosts:
    kv1: {address: 10.1.0.11, zone: a}
    kv2: {address: 10.1.0.12, zone: a}
    kv3: {address: 10.2.0.11, zone: b}
    kv4: {address: 10.2.0.12, zone: b}
    kv5: {address: 10.3.0.11, zone: c}
    kv6: {address: 10.3.0.12, zone: c, role: spare}
  network: {client: 2379, peer: 2380, metrics: 2381}
  storage:
    dataDir: /srv/kv/data
    walDir: /srv/kv-wal/prod-eu
    quota: 6GiB
  tuning:
    heartbeat: 200ms          # the round trip between the zones is 60 ms
    election: 2s
    autoCompaction: {mode: periodic, retention: 8h}
  limits: {memoryMin: 2GiB, memoryMax: 12GiB}
  tls:
    # Each host renews its own certificates.
    renewal: hosts
    leaf:
      lifetime: 30d
      renewAt: 0.66
      extraSANs:
        kv1: [kv.eu.example.com]
        kv2: [kv.eu.example.com]
        kv3: [kv.eu.example.com]
        kv4: [kv.eu.example.com]
        kv5: [kv.eu.example.com]
    minVersion: TLS1.3
  policy: {minTolerance: 1}
