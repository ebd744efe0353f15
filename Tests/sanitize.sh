#!/usr/bin/env bash
# Runs the tests with a sanitizer, each in its own build directory:  Tests/sanitize.sh [address|thread ...]
set -euo pipefail
cd "$(dirname "$0")/.."
export SWIFT_BACKTRACE=enable=no
# LMDB keeps its map and thread-local reader slots for the life of the process; that is no leak.
export ASAN_OPTIONS="detect_leaks=0:${ASAN_OPTIONS:-}"
export TSAN_OPTIONS="halt_on_error=1:${TSAN_OPTIONS:-}"
[ $# -gt 0 ] || set -- address thread
for kind in "$@"; do
    printf '== %s sanitizer\n' "$kind"
    # The thread sanitizer gets locks that it can see: Sources/Base/Linux/Mutex.swift.
    flags=()
    [ "$kind" = thread ] && flags=(-Xswiftc -DTHREAD_SANITIZER)
    # Tests that measure memory are skipped, because they would measure the sanitizer's.
    swift test --sanitize="$kind" --scratch-path ".build/$kind" "${flags[@]}" \
        --skip '^(ClientTests|EtcdctlTests|OperationsTests|LintTests)\.|bounded memory'
done
