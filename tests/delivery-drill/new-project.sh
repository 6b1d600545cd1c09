#!/bin/bash
# Does what docs/applications/rust.md says first, as somebody who has nothing yet: a new project outside of
# the checkout, the crate from git, and the page's first program, with the ports of a cluster that is
# started for it. What is built is kept for the next time. Usage: new-project.sh WARREN
set -euo pipefail

warren=$(realpath "$1")
checkout=$(cd "$(dirname "$0")/../.." && pwd)
page=$checkout/docs/applications/rust.md
kept=${XDG_CACHE_HOME:-$HOME/.cache}/warren/new-project
mkdir -p "$kept"
exec 9>"$kept/lock"
flock 9
work=$(mktemp -d)
trap '"$warren" cluster down --timeout 0s --data "$work/cluster" >/dev/null 2>&1 || true; rm -rf "$work"' EXIT
"$warren" cluster up --detach --data "$work/cluster" --amqp-port 0 --http-port 0 --set "cluster.name=${work##*/}" >"$work/nodes"
ports=$(grep -o 'amqp://[^ ]*' "$work/nodes" | sed 's/.*://' | paste -s -d ,)

# Always at the same place: cargo finds what it has built of the same commit.
rm -rf "$kept/warren" "$kept/shop"
git clone --quiet "$checkout" "$kept/warren"
cd "$kept"
cargo new --quiet shop
cd shop
# The versions that are tested, not those of today.
cp "$checkout/Cargo.lock" .
cargo add --quiet --git "file://$kept/warren" warren-client --features sqlite
cargo add --quiet tokio --features full
awk '/^```/ { if (inside) exit; inside = /^```rust/; next } inside' "$page" | sed "s/\[5672, 5673, 5674\]/[$ports]/" >src/main.rs
CARGO_TARGET_DIR=$kept/target nice cargo build --quiet
if grep -q rocksdb Cargo.lock; then
    echo "the library for applications needs RocksDB" >&2
    exit 1
fi

cd "$work"
"$kept/target/debug/shop" >said 2>&1 &
shop=$!
for ((tries = 0; tries < 600; tries++)); do
    grep -q '^packed: two apples$' said && break
    kill -0 $shop 2>/dev/null || break
    sleep 0.1
done
kill -INT $shop 2>/dev/null || true
if ! wait $shop || ! grep -q '^packed: two apples$' said; then
    echo "the first program of $page does not do what the page says:" >&2
    cat said >&2
    exit 1
fi
echo "a new project outside of the checkout has sent its first reliable message"
