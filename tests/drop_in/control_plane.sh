#!/bin/bash
# Runs control_plane.py. Its servers use the standard ports, so it never runs outside a network namespace of its own.
# Usage: control_plane.sh ARGUMENTS OF PYTEST
set -euo pipefail

PATH=$(tests/drop_in/tools.sh control-plane kubernetes-server etcd kubernetes-helm):$PATH
exec unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' sh "$PYTHON" -Bm pytest "$@" tests/drop_in/control_plane.py
