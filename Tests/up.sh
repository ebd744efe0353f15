#!/usr/bin/env bash
# Runs a cluster of three on this machine, with TLS, until Ctrl-C. `make up` calls this; it also works alone.
#     Tests/up.sh [INVENTORY] [options of covey up]
set -euo pipefail
cd "$(dirname "$0")/.."
export SWIFT_BACKTRACE=enable=no

binary=.build/release/covey
[ -x "$binary" ] || make release
[ $# -gt 0 ] || set -- Inventory/local.yaml
exec "$binary" up "$@"
