#!/usr/bin/env bash
# Runs every test; quick checks come first. `make test` calls this. A build failure ends the run, but a failing part does not keep
# the others from running. With THOROUGH=true, as in CI, the long tests run as well.
set -euo pipefail
cd "$(dirname "$0")/.."

# A test that waits for another program holds one of the few threads that tests share, and one that measures memory sees
# its neighbours': those run by themselves. (`make check` asks which they are.)
apart='^(ClientTests|ClusterTests|EtcdctlTests|OperationsTests|RaftTransportTests)\.|BlackBoxTests'
if [ "${1:-}" = --apart ]; then
    printf '%s\n' "$apart"
    exit
fi
export SWIFT_BACKTRACE=enable=no
# Whole programs are tested as they ship.
export TEST_PROGRAM=$PWD/.build/release/covey

failed=()
began=$SECONDS
said=$(mktemp -d)
memory= beside= simulator=
clean_up() {
    [ -z "$beside$simulator" ] || kill $beside $simulator || true
    rm -rf "$said" ${memory:+"$memory"}
}
trap clean_up EXIT

thorough() { [ "${THOROUGH:-}" = true ]; }

# part NAME COMMAND...: says how long it took and whether it failed. What it says is kept too; not through a pipe that is
# waited for, which a program left behind would hold open.
part() {
    local name=$1 start=$SECONDS code=0
    shift
    printf '== %s\n' "$name"
    "$@" > >(exec tee "$said/${#failed[@]}") 2>&1 || code=$?
    [ "$code" = 0 ] || failed+=("$name")
    printf '== %s: %s, %s s\n' "$name" "$([ "$code" = 0 ] && echo ok || echo "FAILED ($code)")" "$((SECONDS - start))"
}

# Often only the end of a long log is kept: what failed, and how, is said once more there.
finish() {
    printf '== all of it: %s s\n' "$((SECONDS - began))"
    [ ${#failed[@]} != 0 ] || exit 0
    local index
    for index in "${!failed[@]}"; do
        printf 'FAILED: %s\n' "${failed[index]}"
        grep -E -A 2 'recorded an issue|: error: |^FAILED|^failed |unexpected signal|Sanitizer' "$said/$index" | head -n 12 | cut -c 1-240 || true
    done
    exit 1
}

must() {
    local before=${#failed[@]}
    part "$@"
    [ ${#failed[@]} = "$before" ] || finish
}

messages_are_fresh() {
    swift build --product protogen && Sources/Base/Protobuf/Protos/generate.sh --check
}

drills() {
    make --no-print-directory package || return
    local code=0
    if thorough; then Tests/Lab/drill || code=$?; else Tests/Lab/drill --brief || code=$?; fi
    # 77: it says itself what this machine lacks.
    [ "$code" = 77 ] || return "$code"
}

# Servers under test sync every write, and there is little to learn from waiting for a disk that others use too: they keep
# their data in memory where there is room for it. What a disk does to data is the matter of the parts before.
if [ "$(stat -f -c %T /dev/shm 2>/dev/null)" = tmpfs ] && [ "$(df --output=avail -k /dev/shm | tail -n 1)" -gt 4000000 ]; then
    memory=$(mktemp -d /dev/shm/covey-tests.XXXXXX)
    # Some programs under test run as another user.
    chmod 0711 "$memory"
fi
in_memory() { TMPDIR=${memory:-${TMPDIR:-/tmp}} "$@"; }


# lane NICENESS FILTER: runs those tests, without the lock that lets only one `swift test` at a time run.
lane() {
    in_memory nice -n "$1" "$(swift build --show-bin-path)/coveyPackageTests.xctest" --testing-library swift-testing --no-parallel \
        --filter "$2"
}

# Most of these tests wait most of the time, so two run at once. Those that only compare answers give way to those that kill servers
# and cut networks, which must not fail for want of a processor.
whole_programs() {
    local code=0
    lane 5 '^(ClientTests|RaftTransportTests|EtcdctlTests)\.|BlackBoxTests' >"$said/lane" 2>&1 &
    beside=$!
    lane 0 '^(OperationsTests|ClusterTests)\.' || code=$?
    wait "$beside" || code=$?
    beside=
    cat "$said/lane"
    return "$code"
}

# Simulated clusters need a processor and nothing else, and most of the other parts wait most of the time.
seeds=$(thorough && echo 2000 || echo 500)
simulate() {
    make --no-print-directory simulate SEEDS=1..20 || return
    nice -n 19 .build/release/covey-sim --seeds "${SEEDS:-21..$seeds}" >"$said/simulated" 2>&1 &
    simulator=$!
}
simulated() {
    local code=0
    [ -n "$simulator" ] || { echo "they were not begun: the first of them failed"; return 1; }
    wait "$simulator" || code=$?
    simulator=
    cat "$said/simulated"
    return "$code"
}

part "layout of the source" make --no-print-directory lint
must "generated messages match their .proto files" messages_are_fresh
must "build, warnings are errors" swift build --build-tests
must "the program as it ships" make --no-print-directory release
part "documents and their links" make --no-print-directory docs
part "simulated clusters under seeded faults, the first of them" simulate
part "tests" swift test --skip-build --parallel --skip "$apart"
part "whole programs: the client library, recordings, random operations beside a real server, kills, clusters" whole_programs
part "the package, on real systemd hosts" drills
part "simulated clusters under seeded faults, the rest of them" simulated

finish
