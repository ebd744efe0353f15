#!/usr/bin/env bash
# Builds the server with each sanitizer and runs a cluster of it:  Tests/Sanitizers/run.sh [thread] [address]
set -euo pipefail
cd "$(dirname "$0")/../.."
[ $# -gt 0 ] || set -- thread address
tests=()
for kind in "$@"; do
    # The thread sanitizer gets locks that it can see: Sources/Base/Linux/Mutex.swift.
    flags=()
    [ "$kind" = thread ] && flags=(-Xswiftc -DTHREAD_SANITIZER)
    # Reports name functions. DEBUG_INFO=dwarf adds line numbers, and takes longer.
    swift build --product covey-server-only --sanitize="$kind" --scratch-path ".build/server-$kind" --disable-index-store \
        -debug-info-format "${DEBUG_INFO:-none}" "${flags[@]}"
    tests+=("Tests/Sanitizers/test_sanitized_cluster.py::test_no_reports[$kind]")
done
exec .deps/venv/bin/pytest -v --tier=sanitized-cluster --durations=2 "${tests[@]}"
