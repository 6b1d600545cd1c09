#!/bin/bash
# Builds the simulator and its library, and prints the simulator's path.
set -euo pipefail
cd "$(dirname "$0")/../.."

deploy/build.sh --lib --bin virtual-time >&2
echo "$CARGO_TARGET_DIR/quick/virtual-time"
