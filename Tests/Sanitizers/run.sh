#!/usr/bin/env bash
# Builds everything with a sanitizer, and runs the unit tests and a cluster:  Tests/Sanitizers/run.sh address|thread
set -euo pipefail
cd "$(dirname "$0")/../.."
kind=${1:?choose a sanitizer: address or thread}
SHARD=$kind-sanitizer
export SWIFT_BACKTRACE=enable=no

# Reports name functions. DEBUG_INFO=dwarf adds line numbers, and takes longer.
flags=(--sanitize="$kind" --scratch-path ".build/$kind" -debug-info-format "${DEBUG_INFO:-none}")
# The thread sanitizer gets locks that it can see: Sources/Base/Linux/Mutex.swift.
[ "$kind" != thread ] || flags+=(-Xswiftc -DTHREAD_SANITIZER)
swift build --build-tests "${flags[@]}"

status=0
# LMDB keeps its map and thread-local reader slots for the life of the process; that is no leak.
# Tests that measure memory or the stack are left out, because they would measure the sanitizer's.
ASAN_OPTIONS=detect_leaks=0 TSAN_OPTIONS="halt_on_error=1 suppressions=$PWD/Tests/Sanitizers/thread-suppressions.txt" \
    swift test --skip-build "${flags[@]}" \
    --skip '^(ClientTests|EtcdctlTests|OperationsTests|LintTests)\.|bounded memory|deepen the stack|stack of the store' || status=$?
.deps/venv/bin/pytest -v --tier=$SHARD || status=$?
exit "$status"
