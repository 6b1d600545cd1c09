#!/bin/bash
# A few short drills, each on a cluster of its own: as queues are without a policy,
# of a primary and a backup, of a backup that trails, and of two nodes and a witness.
# Usage: drill.sh WARREN
set -euo pipefail

warren=$(realpath "$1")
cd "$(dirname "$0")/.."

"$warren" drill kill-leader kill-partitioned freeze-leader rolling-restart slow-mirror full-disk clock-jump --before 1s
"$warren" drill kill-leader --before 1s --policy deploy/primary-backup.toml
"$warren" drill fall-behind --before 1s --policy deploy/async.toml
"$warren" drill kill-leader --before 1s --witness --policy deploy/witness.toml
