#!/usr/bin/env bash
# Unpacks packages of any Debian release, without their dependencies:  Tests/unpack-debian.sh DIRECTORY RELEASE PACKAGE...
# apt runs with its own sources and state, so it verifies the archive's signature and installs nothing on this machine.
set -euo pipefail
directory=$1 release=$2
shift 2

mirror=${LAB_MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | sed -n 1p)}
[ -n "$mirror" ] || { echo "apt knows no Debian mirror; run apt-get update, or set LAB_MIRROR=URL" >&2; exit 1; }
state=$(mktemp -d)
trap 'rm -rf "$state"' EXIT
mkdir -p "$state/lists/partial"
# The index of Debian testing expires after a week. A mirror that lags by more still has good enough tools for tests.
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg check-valid-until=no] $mirror $release main" >"$state/sources.list"

private_apt() {
    apt-get -qq -o Dir::Etc::SourceList="$state/sources.list" -o Dir::Etc::SourceParts=- -o Dir::State="$state" \
        -o Dir::State::Status=/dev/null -o Dir::Cache="$state" -o APT::Sandbox::User="$(id -un)" -o Acquire::Languages=none \
        -o Acquire::Retries=3 "$@"
}

private_apt update --error-on=any
(cd "$state" && private_apt download "$@")
for package in "$state"/*.deb; do dpkg-deb --extract "$package" "$state/root"; done
rm -rf "$directory"
mv "$state/root" "$directory"
