#!/usr/bin/env bash
# The operations simulator's part of `make test`. `make qualify` runs more seeds, which must also reach every step and find every planted
# defect.
set -euo pipefail
cd "$(dirname "$0")/.."

simulator=.build/release/covey-opsim
# A simulation uses one core, so two run at a time.
$simulator --seeds "${SEEDS:-1..50}" &
$simulator --seeds 1 --unattended 20
wait $!
