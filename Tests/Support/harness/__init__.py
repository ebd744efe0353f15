"""Shared code of the Python tests. The fixtures and options that build on it are in Tests/conftest.py."""

import os

# Must be set before grpc is imported. Forked children exec at once, and gRPC's fork handlers can deadlock in them.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
os.environ["SWIFT_BACKTRACE"] = "enable=no"

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "..", "..", ".."))
