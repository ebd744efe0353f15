#!/bin/sh
# Checks that the simulator finds every defect that it can plant:  Tests/planted-defects.sh SIMULATOR FROM..TO
set -eu
rules=$("$1" --list)
status=0
for rule in $rules; do
    seed=$("$1" --seeds "$2" --break "$rule" 2>&1 | sed -n 's/^seed \([0-9]*\) FAILED$/\1/p')
    if [ -z "$seed" ]; then
        echo "FAILED: $rule is not found by seeds $2"
        status=1
    elif "$1" --seed "$seed" >/dev/null 2>&1; then
        echo "$rule: found by seed $seed"
    else
        echo "FAILED: seed $seed also fails without $rule"
        status=1
    fi
done
exit $status
