#!/bin/sh
# Builds a fuzz target with libFuzzer and the address sanitizer and runs it.
#   Tests/Fuzz/run.sh [wire|peers|cluster|all, default all] [seconds for each, default 60] [more libFuzzer options]
# A finding is left in fuzz-corpus/ as crash-*; run the binary with that file to reproduce it. `cluster` sends random requests to
# three members of the release binary (test_cluster_fuzzing.py); `--seed=N` repeats them. FUZZ_SWIFTFLAGS=-Onone suits short runs.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
target=${1:-all}
[ $# -gt 0 ] && shift
if [ "$target" = all ]; then
    "$0" wire "$@"
    "$0" peers "$@"
    exec "$0" cluster "${1:-60}"
fi
seconds=${1:-60}
[ $# -gt 0 ] && shift
if [ "$target" = cluster ]; then
    # Half of the time with authentication.
    exec "$root/.deps/venv/bin/pytest" -sv "$here/test_cluster_fuzzing.py" --fuzzer="$root/.build/release/covey-fuzz" --seed=random \
        --tier=all --seconds="$(((seconds + 1) / 2))" "$@"
fi
case $target in
wire) file=FuzzWire.swift modules='Base/Primitives Base/Protobuf Cluster/AgentProtocol Base/JSON Base/Zlib Net/GRPC Net/HTTP2' ;;
peers) file=FuzzPeers.swift modules='Base/Primitives Base/Digest Base/Protobuf Net/HTTP1 Store/Raft Server/RaftWire Store/Formats' ;;
*)
    echo "run.sh: there is no target '$target': wire, peers, cluster, all" >&2
    exit 2
    ;;
esac
build=$root/.build/fuzz
corpus=$root/fuzz-corpus
mkdir -p "$build/$target" "$corpus/$target"
export SWIFT_BACKTRACE=enable=no
# Compiles each module separately, as the package does, because two modules may use the same name.
compile() {
    name=$1
    shift
    # shellcheck disable=SC2086
    swiftc ${FUZZ_SWIFTFLAGS:--O -g} -swift-version 6 -enable-experimental-feature Lifetimes -parse-as-library -wmo -enable-testing \
        -suppress-warnings -package-name covey -module-name "$name" -sanitize=fuzzer,address -I "$build/$target" \
        -I "$root/Sources/C/COpenSSL" -I "$root/Sources/C/CZlib" "$@"
}
objects=
for module in $modules; do
    directory=$root/Sources/$module
    name=$(basename "$module")
    # Leave out the HTTP/2 client, which uses nghttp2. The exit status of grep -L differs between versions.
    grep -rL --include='*.swift' '^import CNghttp2' "$directory" > "$build/$target/sources" || [ -s "$build/$target/sources" ]
    # shellcheck disable=SC2046
    compile "$name" -emit-module -emit-module-path "$build/$target/$name.swiftmodule" -c -o "$build/$target/$name.o" \
        $(cat "$build/$target/sources")
    objects="$objects $build/$target/$name.o"
done
# The pipe hides a compile error, so an earlier binary must not be left to run.
rm -f "$build/fuzz-$target"
# shellcheck disable=SC2086
compile Fuzz -o "$build/fuzz-$target" "$here/$file" $objects 2>&1 | grep -v 'Cannot export local symbol' || true
python3 "$here/seed.py" "$target" "$root" "$corpus/$target"
exec "$build/fuzz-$target" -max_total_time="$seconds" -max_len=4096 -timeout=10 -artifact_prefix="$corpus/" "$@" "$corpus/$target"
