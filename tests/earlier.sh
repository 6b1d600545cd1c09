#!/bin/bash
# Says where the program of an earlier commit is: in the user's cache folder, built once.
# Usage: earlier.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."

commit=$(git rev-parse --short "$1^{commit}")
cache=${XDG_CACHE_HOME:-$HOME/.cache}/warren/earlier
if [[ ! -x $cache/warren-$commit ]]; then
    rm -rf "$cache/source"
    mkdir -p "$cache/source"
    git archive "$commit" | tar --extract --touch --directory "$cache/source"
    # It has to be linked with the RocksDB that its own lock file names.
    cp deploy/{cargo,rustc}.sh "$cache/source/deploy"
    CARGO_TARGET_DIR=$cache/target "$cache/source/deploy/cargo.sh" build --release --locked --workspace --bin warren >&2
    mv "$cache/target/release/warren" "$cache/warren-$commit"
fi
echo "$cache/warren-$commit"
