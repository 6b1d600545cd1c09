#!/bin/bash
# Prints the path of an earlier version's binary. It is built once, in the user's cache directory.
# Usage: earlier.sh RELEASE|COMMIT [warren-relay]
set -euo pipefail
cd "$(dirname "$0")/../.."

case $1 in
0.1.0) revision=8e1274b ;;
0.2.0) revision=8a91ded ;;
0.3.0) revision=1ce3825 ;;
0.4.0) revision=1ae2958d ;;
0.5.0) revision=43ae9caf ;;
*) revision=$1 ;;
esac
program=${2:-warren}
commit=$(git rev-parse --short "$revision^{commit}")
cache=${XDG_CACHE_HOME:-$HOME/.cache}/warren/earlier
# All builds share one source directory.
mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [[ ! -x $cache/$program-$commit ]]; then
    rm -rf "$cache/source"
    mkdir -p "$cache/source"
    git archive "$commit" | tar --extract --touch --directory "$cache/source"
    # It has to be linked with the RocksDB that its own lock file names.
    cp deploy/{cargo,rocksdb,rustc}.sh "$cache/source/deploy"
    # Of all levels that optimize, this one compiles fastest.
    WARREN_COMMIT=$commit ROCKSDB_VARIANT=quick CARGO_PROFILE_RELEASE_OPT_LEVEL=s CARGO_TARGET_DIR=$cache/target \
        "$cache/source/deploy/cargo.sh" build --release --locked --workspace --bin "$program" >&2
    mv "$cache/target/release/$program" "$cache/$program-$commit"
fi
echo "$cache/$program-$commit"
