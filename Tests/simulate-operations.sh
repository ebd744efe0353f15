#!/usr/bin/env bash
# The operations simulator's part of `make test`. With THOROUGH=true, as in CI, its seeds must also run every step and every procedure,
# and find every planted defect.
set -euo pipefail
cd "$(dirname "$0")/.."

make --no-print-directory opsim
simulator=.build/simulation/debug/covey-opsim
# A simulation uses one core, so two run at a time.
if [ "${THOROUGH:-}" = true ]; then
    $simulator --seeds "${SEEDS:-1..150}" --complete &
    $simulator --seeds "${SEEDS:-1..150}" --break all
else
    $simulator --seeds "${SEEDS:-1..50}" &
fi
$simulator --seeds 1 --unattended 20
wait $!
