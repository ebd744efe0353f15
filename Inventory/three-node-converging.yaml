# Put this file on three hosts as /etc/covey/inventory.yaml, and their agents create the cluster without an operator. Raise the
# generation for every change. The issuer hosts issue the certificates (run once: covey ca distribute).
metadata: {name: main, generation: 1}
spec:
  hosts:
    kv1: 10.0.0.11
    kv2: 10.0.0.12
    kv3: 10.0.0.13
  tls:
    peerCA: {key: {issuers: [kv1, kv2]}}
    clientCA: {key: {issuers: [kv1, kv2]}}
