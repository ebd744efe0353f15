#!/usr/bin/env bash
# `make test`: the second tier (ADR 43). A build failure ends the run; any other failing part does not. What this machine
# cannot run (without root, for example) is skipped and listed at the end. With CI=true a skip is a failure. THOROUGH=true adds the
# tests that CI runs as well.
set -euo pipefail
cd "$(dirname "$0")/.."

# Swift tests that start other processes. They run one at a time, because a test that waits for a process blocks one of the few threads
# that tests share, and a test that measures memory would see that of its neighbors. `make check` leaves them out.
operations='^OperationsTests\.'
background='^(ClientTests|EtcdctlTests|RaftTransportTests)\.'
external="$operations|$background"
if [ "${1:-}" = --external-filter ]; then
    printf '%s\n' "$external"
    exit
fi
export SWIFT_BACKTRACE=enable=no NO_COLOR=1
# Integration tests use the release binary.
export TEST_PROGRAM=$PWD/.build/release/covey

# The exit status of a part that cannot run on this machine.
readonly CANNOT_RUN=77
# The name and result (ok, skipped or FAILED) of each part. The output of part N is in $logs/N.
names=() results=()
logs=$(mktemp -d)
memory=
# The tests must not see or change the user's contexts.
export XDG_CONFIG_HOME=$logs/config
unset COVEY_CONTEXT
clean_up() {
    local job
    # Jobs of `in_background` are process groups.
    for job in $(jobs -p); do kill -- "-$job" 2>/dev/null || kill "$job" 2>/dev/null || true; done
    rm -rf "$logs" ${memory:+"$memory"}
}
trap clean_up EXIT

# in_background LOG COMMAND...: starts the command in its own process group, so that it can be stopped with all its children.
in_background() {
    set -m
    "${@:2}" >"$1" 2>&1 </dev/null &
    set +m
}

# Prints the lines of a log in which Swift Testing, pytest or the drills report a skip.
skips() {
    grep -aE '^[^ ]+ (Test|Suite) .* skipped(\.|: ".*")$|^SKIPPED |^skipped[: ]' "$1" || true
}

# part NAME COMMAND...: runs the command, and reports its result and duration.
part() {
    local name=$1 log=$logs/${#names[@]} start=$SECONDS code=0 result=ok
    shift
    printf '== %s\n' "$name"
    # Not through a pipe, which a process left behind by the part would hold open. tail shows the log, and reads it to its end once
    # the marker process is gone.
    : >"$log"
    in_background /dev/null sleep infinity
    local marker=$!
    tail -n +1 -s 0.1 -f --pid="$marker" "$log" &
    local follower=$!
    "$@" >>"$log" 2>&1 || code=$?
    { kill -KILL "$marker"; wait "$marker" "$follower"; } 2>/dev/null || true
    case $code in
    0) ;;
    "$CANNOT_RUN") result=skipped ;;
    *) result=FAILED ;;
    esac
    if [ "${CI:-}" = true ] && [[ $result = skipped || -n $(skips "$log") ]]; then
        echo "FAILED: nothing may be skipped in CI" | tee -a "$log"
        result=FAILED
    fi
    names+=("$name")
    results+=("$result")
    printf '== %s: %s, %s s\n' "$name" "$result$([ "$code" = 0 ] || echo " ($code)")" "$((SECONDS - start))"
}

count() { printf '%s\n' "${results[@]}" | grep -cx "$1" || true; }

# Adds up the summary lines of Swift Testing and pytest.
test_totals() {
    cat "$logs"/[0-9]* | awk '
        /^[^ ]+ Test run with [0-9]+ test/ { passed += $5; next }
        /^[^ ]+ Test .* failed after / { passed--; failed++ }
        /^[^ ]+ Test .* passed after .* known issue/ { passed--; expected++ }
        /^[^ ]+ Test .* skipped(\.|: ".*")$/ { passed--; skipped++ }
        /^=+ .* in [0-9.]+s.* =+$/ {
            for (i = 3; i <= NF; i++) {
                if ($i ~ /^passed/) passed += $(i - 1)
                if ($i ~ /^(failed|error)/) failed += $(i - 1)
                if ($i ~ /^skipped/) skipped += $(i - 1)
                if ($i ~ /^xfailed/) expected += $(i - 1)
            }
        }
        END { printf "%d passed, %d failed, %d skipped", (passed < 0 ? 0 : passed), failed, skipped }
        END { if (expected) printf ", %d failed as expected", expected }'
}

# Repeats the skips and failures at the end, because often only the end of a long log is kept.
finish() {
    local index
    for index in "${!names[@]}"; do
        [[ ${results[index]} = skipped || -n $(skips "$logs/$index") ]] || continue
        printf 'SKIPPED in: %s\n' "${names[index]}"
        skips "$logs/$index" | cut -c 1-240 | sed 's/^/    /'
    done
    for index in "${!names[@]}"; do
        [ "${results[index]}" = FAILED ] || continue
        printf 'FAILED: %s\n' "${names[index]}"
        # Swift Testing announces each case with its arguments, which may look like errors.
        grep -avE '^[^ ]+ (Test|Suite) .* (started\.|passed after .*)$' "$logs/$index" |
            grep -aE -A 2 'recorded an issue|: error: |^FAILED|^ERROR |^failed |unexpected signal|Sanitizer' |
            head -n 24 | cut -c 1-240 || true
    done
    printf '== total: parts: %s passed, %s failed, %s skipped; tests: %s; %s s\n' \
        "$(count ok)" "$(count FAILED)" "$(count skipped)" "$(test_totals)" "$SECONDS"
    [ "$(count FAILED)" = 0 ] || exit 1
    exit 0
}

# Like `part`, but a failure ends the run.
required_part() {
    part "$@"
    [ "${results[-1]}" = ok ] || finish
}

# The libFuzzer targets are built by Tests/Fuzz/run.sh and not by the package, so nothing else notices when they stop compiling.
check_fuzz_targets() {
    local file
    for file in Tests/Fuzz/Fuzz*.swift; do
        swiftc -typecheck -swift-version 6 -enable-experimental-feature Lifetimes -parse-as-library -suppress-warnings -package-name covey \
            -I .build/debug/Modules -I Sources/C/COpenSSL -I Sources/C/CZlib -I Sources/C/CNghttp2 "$file" || return
    done
}

has_no_planted_defects() {
    # These are mangled names. The first search shows that the binary has those of the module's types.
    grep -qa 5Rules13ClusterRecord .build/release/covey && ! grep -qa 5Rules13PlantedDefect .build/release/covey
}

drills() { COLUMNS=200 .deps/venv/bin/pytest -sv --durations=5 Tests/Lab --maxfail=3 --seed=random; }
lifecycle() { COLUMNS=200 .deps/venv/bin/pytest -sv --durations=5 Tests/Lifecycle; }

# Servers sync every write, and integration tests learn little from waiting for a shared disk, so their data is kept in memory if
# there is enough of it. The unit tests cover the behavior of real disks.
if [ "$(stat -f -c %T /dev/shm 2>/dev/null)" = tmpfs ] && [ "$(df --output=avail -k /dev/shm | tail -n 1)" -gt 4000000 ]; then
    memory=$(mktemp -d /dev/shm/covey-tests.XXXXXX)
    # Some tests run a server as another user.
    chmod 0711 "$memory"
fi

# at_priority NICENESS COMMAND...
at_priority() { TMPDIR=${memory:-${TMPDIR:-/tmp}} nice -n "$1" "${@:2}"; }

# swift_tests NICENESS FILTER: runs the test bundle directly, because only one `swift test` can hold the build lock.
swift_tests() {
    at_priority "$1" "$(swift build --show-bin-path)/coveyPackageTests.xctest" --testing-library swift-testing --no-parallel --filter "$2"
}

# python_tests NICENESS WORKERS MARKERS. COLUMNS keeps pytest from cutting the failure messages in its summary.
python_tests() {
    COLUMNS=200 at_priority "$1" .deps/venv/bin/pytest -v --durations=5 -n "$2" -m "$3" --io-threads="${IO_THREADS:-3}" \
        --ignore=Tests/Lab --ignore=Tests/Lifecycle
}

# concurrently FUNCTION...: runs the functions at the same time. The output of the first one is shown at once, and the others follow.
concurrently() {
    local code=0 lane
    local -A lanes
    for lane in "${@:2}"; do
        in_background "$logs/$lane" "$lane"
        lanes[$lane]=$!
    done
    "$1" || code=$?
    for lane in "${@:2}"; do
        wait "${lanes[$lane]}" || code=$?
        cat "$logs/$lane"
    done
    return "$code"
}

# Tests that kill servers and cut networks depend on election timeouts, so they must get CPU time when they need it. Most of them wait
# most of the time, so three can share two cores. Tests that compare responses or test a single server run at a lower priority.
python_fault_tests() {
    local code=0
    python_tests 0 3 'not background and not serial' || code=$?
    python_tests 0 1 'serial' || code=$?
    return "$code"
}
python_background_tests() { python_tests 5 2 'background and not serial'; }
swift_operations_tests() { swift_tests 0 "$operations"; }
swift_background_tests() { swift_tests 5 "$background"; }

# The debug build and the simulators need only CPU time, so they run at the lowest priority while other parts wait for their servers.
declare -A idle_jobs
# start_when_idle NAME COMMAND...
start_when_idle() {
    # Not with `nice`: as root, SwiftPM's threads reset the niceness that the compilers inherit.
    in_background "$logs/$1" chrt --idle 0 "${@:2}"
    idle_jobs[$1]=$!
}
# wait_for NAME
wait_for() {
    local code=0
    wait "${idle_jobs[$1]}" || code=$?
    cat "$logs/$1"
    return "$code"
}

part "formatting" make --no-print-directory lint
required_part "release build and package" make --no-print-directory package tools
part "the released agent has no planted defects" has_no_planted_defects
part "documents and their links" make --no-print-directory docs
start_when_idle build swift build --build-tests
start_when_idle operations Tests/simulate-operations.sh
part "integration tests in Python" concurrently python_fault_tests python_background_tests
part "the lifecycle of the reference deployment" lifecycle
part "drills: the package on systemd hosts" drills
required_part "debug build, warnings are errors" wait_for build
part "generated messages match their .proto files" Sources/Base/Protobuf/Protos/generate.sh --check
part "fuzz targets compile" check_fuzz_targets
part "unit tests" swift test --skip-build --parallel --skip "$external"
start_when_idle simulation .build/release/covey-sim --seeds "${SEEDS:-1..200}"
part "integration tests in Swift" concurrently swift_operations_tests swift_background_tests
part "simulation" wait_for simulation
part "simulation of operations" wait_for operations

finish
