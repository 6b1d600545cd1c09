#!/bin/bash
# Runs a command in a new network namespace, if the system allows one. Usage: own_network.sh COMMAND...
# Drills add network devices, and a browser in a test beside them aborts its requests when those change.
set -euo pipefail

if unshare --net ip link set lo up 2>/dev/null; then
    exec unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"
fi
exec "$@"
