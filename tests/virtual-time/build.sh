#!/bin/bash
# Builds the simulator and its library, and prints the simulator's path.
set -euo pipefail
cd "$(dirname "$0")/../.."

# Selecting `warren` too gives the dependencies the features with which `make build` has compiled them.
deploy/cargo.sh build --release --locked --package warren --package warren-virtual-time --lib --bin virtual-time >&2
echo "$CARGO_TARGET_DIR/release/virtual-time"
