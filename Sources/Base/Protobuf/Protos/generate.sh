#!/bin/sh
# Generates Swift from the .proto files here and in Sources/Cluster/AgentProtocol, with our own protoc plugin.
#   generate.sh           writes the files
#   generate.sh --check   writes nothing, and fails when the files in git are out of date
set -eu
protos=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$protos/../../../.." && pwd)
swift build --package-path "$root" --product protogen >&2
plugin=$(swift build --package-path "$root" --show-bin-path)/protogen
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
for pair in "$protos:$protos/../Generated" "$root/Sources/Cluster/AgentProtocol:$root/Sources/Cluster/AgentProtocol/Generated"; do
    cd "${pair%%:*}"
    generated=${pair#*:}
    rm -f "$out"/*.swift
    protoc -I. --plugin=protoc-gen-covey="$plugin" --covey_out="$out" $(find . -name '*.proto' | sed 's,^\./,,' | LC_ALL=C sort)
    swift format format --configuration "$root/.swift-format" --in-place "$out"/*.swift
    if [ "${1:-}" = --check ]; then
        diff -r "$out" "$generated"
    else
        rm -rf "$generated"
        mkdir "$generated"
        cp "$out"/*.swift "$generated/"
    fi
done
[ "${1:-}" != --check ] || echo "Generated is up to date."
