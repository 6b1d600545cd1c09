#!/bin/bash
# Cargo, with RocksDB compiled ahead of it. Usage: cargo.sh ARGUMENTS OF CARGO
#
# RocksDB is most of a first build. Its crate compiles 340 files, each of which
# reads the same headers again; here the same sources are compiled as a few large
# units, once for all target folders, in about a quarter of the time. Where that
# fails, the crate does it its own way.
set -euo pipefail
cd "$(dirname "$0")/.."

version=$(grep -A 1 '^name = "librocksdb-sys"$' Cargo.lock | sed -n 's/^version = "\(.*\)"$/\1/p')
rocksdb=${XDG_CACHE_HOME:-$HOME/.cache}/warren/rocksdb-$version-$(uname -m)
# Every unit takes about two gigabytes of memory to compile.
units=8

# source_of CRATE: the folder that cargo keeps its source in.
source_of() {
    cargo metadata --locked --format-version 1 |
        grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^/\"]*/Cargo.toml\"" | head -n 1 | cut -d '"' -f 4 | xargs dirname
}

# Compiles the library into a folder, with what the crate's build script says for
# Linux. (Bash does not stop by itself at what fails in here: see the call.)
compile() {
    local work=$1 source lz4 jobs memory flags=()
    source=$(source_of librocksdb-sys) && lz4=$(source_of lz4-sys)/liblz4/lib || return
    # As .cargo/config.toml has it for the crate's own way.
    [[ $(uname -m) == x86_64 ]] && flags+=(-msse4.2 -mpclmul)
    flags+=(-std=c++20 -O2 -fPIC -w -include cstdint -DNDEBUG -DLZ4 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION
        -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
        -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
        -I"$source/rocksdb/include" -I"$source/rocksdb" -I"$source" -I"$lz4")
    grep -v '^util/build_version.cc$' "$source/rocksdb_lib_sources.txt" | sed 's/.*/#include "&"/' >"$work/sources"
    split --number "l/$units" --additional-suffix .cc "$work/sources" "$work/unit-"
    cp "$source/build_version.cc" "$work/unit-version.cc"
    memory=$(($(sed -n 's/^MemAvailable: *\([0-9]*\) kB/\1/p' /proc/meminfo) / 2300000))
    jobs=$(nproc)
    jobs=$((memory < 1 ? 1 : memory < jobs ? memory : jobs))
    printf '%s\n' "$work"/unit-*.cc |
        xargs -P "$jobs" -I '{}' "${CXX:-g++}" "${flags[@]}" -c '{}' -o '{}.o' &&
        ar crs "$work/librocksdb.a" "$work"/unit-*.o &&
        rm "$work"/unit-* "$work/sources"
}

if [[ ! -e $rocksdb ]]; then
    mkdir -p "$(dirname "$rocksdb")"
    (
        flock 9
        [[ -e $rocksdb ]] && exit
        echo "compiling RocksDB, once for all builds: a few minutes" >&2
        work=$(mktemp -d "$rocksdb.XXXXXX")
        trap 'rm -rf "$work"' EXIT
        compile "$work" && mv "$work" "$rocksdb"
    ) 9>"$rocksdb.lock" || echo "that failed; its crate will compile RocksDB, which takes longer" >&2
fi
if [[ -e $rocksdb ]]; then
    export ROCKSDB_LIB_DIR=$rocksdb ROCKSDB_STATIC=1
fi
export RUSTC_WRAPPER=${RUSTC_WRAPPER-$PWD/deploy/rustc.sh}
exec cargo "$@"
