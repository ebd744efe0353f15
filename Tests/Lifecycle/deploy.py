"""`make reference-deployment`: creates the reference deployment, and leaves it running: deploy.py BINARY

kube-apiserver comes from the directory in KUBERNETES, or else from conda-forge.
"""

import os
import shutil
import sys

from qualify import install_conda
from reference.deployment import BACKUP_KEYS, HOST_COUNT, Deployment
from reference.operator import USER
from reference.oracle import Oracle
from shards import KUBERNETES
from systemdlab import requirements
from systemdlab.lab import Lab

LAB_ID = os.environ.get("LAB_ID", "reference")
LAB = f"LAB_ID={LAB_ID} Tests/Lab/lab"

if reason := requirements.reason_to_skip():
    sys.exit(f"cannot boot systemd hosts: {reason}")
if Lab(LAB_ID).state.exists():
    sys.exit(f"The lab {LAB_ID} exists already. Choose another LAB_ID, or delete it: {LAB} purge")
if not os.environ.get("KUBERNETES") and not shutil.which("micromamba"):
    sys.exit("kube-apiserver is needed. Install micromamba, or set KUBERNETES to a directory that has it.")

site = Deployment(LAB_ID, os.path.abspath(sys.argv[1]), os.environ.get("KUBERNETES") or install_conda(KUBERNETES["KUBERNETES"]))
hosts = site.lab.up(HOST_COUNT)
site.lab.join_network()
site.create(hosts)
Oracle(site).check()
print(f"""
The reference deployment is running, and its applications work. Tests/Lifecycle/README.md describes it.

  be the operator    {LAB} exec h9 su - {USER}
  read its backups   covey backup verify {BACKUP_KEYS}
  follow Patroni     {LAB} exec h7 journalctl -fu patroni-node
  inject a fault     {LAB} fault h1 power-loss
  delete it          {LAB} purge""")
