# Three members on this machine. Copy this file, because commands edit it, and run: covey up COPY
metadata: {name: local}
spec:
  supervisor: processes
  hosts:
    m1: {address: 127.0.0.11, client: 12379, peer: 12380, metrics: 12381}
    m2: {address: 127.0.0.12, client: 22379, peer: 22380, metrics: 22381}
    m3: {address: 127.0.0.13, client: 32379, peer: 32380, metrics: 32381}
