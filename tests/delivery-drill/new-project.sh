#!/bin/bash
# Follows the start of docs/applications/rust.md: creates a project outside the checkout, adds the crate from git, and
# runs the first example against a temporary cluster. Build results are cached. Usage: new-project.sh WARREN
set -euo pipefail

warren=$(realpath "$1")
checkout=$(cd "$(dirname "$0")/../.." && pwd)
page=$checkout/docs/applications/rust.md
cache=${XDG_CACHE_HOME:-$HOME/.cache}/warren/new-project
mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
work=$(mktemp -d)
trap '"$warren" cluster down --timeout 0s --data "$work/cluster" >/dev/null 2>&1 || true; rm -rf "$work"' EXIT
"$warren" cluster up --detach --data "$work/cluster" --amqp-port 0 --http-port 0 --set "cluster.name=${work##*/}" >"$work/nodes"
ports=$(grep -o 'amqp://[^ ]*' "$work/nodes" | sed 's/.*://' | paste -s -d ,)

# A fixed path lets Cargo reuse its build of the same commit.
rm -rf "$cache/warren" "$cache/shop"
git clone --quiet "$checkout" "$cache/warren"
cd "$cache"
cargo new --quiet shop
cd shop
# Use the locked dependency versions.
cp "$checkout/Cargo.lock" .
cargo add --quiet --git "file://$cache/warren" warren-client --features sqlite
cargo add --quiet tokio --features full
awk '/^```/ { if (inside) exit; inside = /^```rust/; next } inside' "$page" | sed "s/\[5672, 5673, 5674\]/[$ports]/" >src/main.rs
CARGO_TARGET_DIR=$cache/target nice cargo build --quiet
if grep -q rocksdb Cargo.lock; then
    echo "the library for applications needs RocksDB" >&2
    exit 1
fi

cd "$work"
"$cache/target/debug/shop" >output 2>&1 &
shop=$!
for ((tries = 0; tries < 600; tries++)); do
    grep -q '^packed: two apples$' output && break
    kill -0 $shop 2>/dev/null || break
    sleep 0.1
done
kill -INT $shop 2>/dev/null || true
if ! wait $shop || ! grep -q '^packed: two apples$' output; then
    echo "the first program of $page does not do what the page says:" >&2
    cat output >&2
    exit 1
fi
echo "a new project outside of the checkout has sent its first reliable message"
