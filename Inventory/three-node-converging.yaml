# Put this file on three hosts as /etc/covey/inventory.yaml, and their agents create the cluster after covey host enroll and
# covey certs distribute-cas. Raise the generation for every change. Each host renews its own certificates.
metadata: {name: main, generation: 1}
spec:
  hosts:
    kv1: 10.0.0.11
    kv2: 10.0.0.12
    kv3: 10.0.0.13
