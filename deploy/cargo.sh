#!/bin/bash
# Runs Cargo with the RocksDB library of rocksdb.sh and the compiler wrapper rustc.sh. Usage: cargo.sh ARGUMENTS OF CARGO
set -euo pipefail
cd "$(dirname "$0")/.."

variant=quick
[[ ! " $* " =~ \ (--release|--profile[\ =](dist|release))\  ]] || variant=complete
if rocksdb=$(deploy/rocksdb.sh "${ROCKSDB_VARIANT:-$variant}"); then
    export ROCKSDB_LIB_DIR=$rocksdb ROCKSDB_STATIC=1
else
    echo "deploy/rocksdb.sh has failed; RocksDB's crate will compile the library, which takes much longer" >&2
fi
# Binaries contain the names of source files. In a release, those must not depend on the build's machine.
if [[ " $* " =~ \ --profile[\ =]dist\  ]]; then
    cargo fetch --locked --quiet
    export RUSTFLAGS=${RUSTFLAGS-} CFLAGS=${CFLAGS--g0}
    registries=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*)
    for map in "${registries[@]/%/=/cargo}" "$(realpath -m "${CARGO_TARGET_DIR:-target}")=/target"; do
        RUSTFLAGS+=" --remap-path-prefix=$map"
        CFLAGS+=" -ffile-prefix-map=$map"
    done
fi
# For --version. Only the programs' main.rs read it. A source archive has no commit, even inside another repository.
if [[ -z ${WARREN_COMMIT-} && -e .git ]] && commit=$(git rev-parse --verify --quiet HEAD); then
    export WARREN_COMMIT=${commit:0:8}
fi
# Several checkouts may share this directory.
if [[ -n ${CARGO_TARGET_DIR-} && -e .git ]]; then deploy/reuse_builds.sh "$CARGO_TARGET_DIR"; fi
export RUSTC_WRAPPER=${RUSTC_WRAPPER-$PWD/deploy/rustc.sh}
exec cargo "$@"
