#!/bin/bash
# Runs one seed of the chaos drill, and the schedules of past failures.
# Usage: run.sh WARREN
set -euo pipefail

# The drill adds network devices, and a browser in a test beside it aborts its requests when those change.
if [[ -z ${WARREN_ISOLATED:-} ]] && unshare --net ip link set lo up 2>/dev/null; then
    WARREN_ISOLATED=1 exec unshare --net "$0" "$@"
fi
[[ -z ${WARREN_ISOLATED:-} ]] || ip link set lo up

"$1" drill chaos --shrink 0 --seed 142 --topology three-nodes \
    --workloads queues,idle,large,features,stomp,amqp10,stream,kafka,mqtt
for schedule in "$(dirname "$0")"/*.toml; do
    "$1" drill chaos --shrink 0 --replay "$schedule"
done
