# Three hosts with systemd. Everything else has a default: covey inventory plan -f FILE --explain KEY
# covey host enroll adds metadata.uid.
metadata: {name: main}
spec:
  hosts:
    kv1: 10.0.0.11
    kv2: 10.0.0.12
    kv3: 10.0.0.13
