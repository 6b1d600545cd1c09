#!/bin/bash
# Prints the directory of a static RocksDB library, which it compiles once for all builds.
# Usage: rocksdb.sh quick|complete
#
# RocksDB's crate compiles 340 files, each of which parses the same headers. This script compiles a few large units
# instead. `complete` optimizes all sources. `quick` omits those that Warren does not link, and optimizes only the code
# that every key passes through.
set -euo pipefail
script=$(realpath "$0")
cd "${script%/*}/.."

# If the linker misses a symbol of RocksDB, Warren has begun to use one of these.
unused='^tools/|^test_util/transaction|^utilities/(agg_merge|backup|blob_db|cache_dump|checkpoint|convenience|copy_engine'
unused+='|debug|env_mirror|fault_injection|leveldb_options|option_change|persistent_cache|secondary_index|simulator_cache'
unused+='|sorted_run_builder|transactions/(lock|optimistic|pessimistic|transaction_|write_))|^env/fs_on_demand'
unused+='|^db/(repair|experimental|db_impl/db_impl_follower)\.cc'
unused+='|^table/(adaptive/|external_table|sst_file_(dumper|reader))'

# Writes, the memtable, flushes, compactions and iterators.
hot='^db/(arena_wrapped_db_iter|builder|compaction/compaction_(iterator|outputs)|db_impl/db_impl_write|db_iter|dbformat'
hot+='|log_(reader|writer)|memtable|output_validator|range_del_aggregator|range_tombstone_fragmenter'
hot+='|table_properties_collector|write_batch|write_thread)\.cc|^file/writable_file_writer|^memory/(concurrent_)?arena'
hot+='|^memtable/(skiplistrep|write_buffer_manager)|^monitoring/instrumented_mutex|^port/port_posix'
hot+='|^table/(block_based/(block|block_based_table_(builder|iterator)|block_builder|filter_policy|flush_block_policy'
hot+='|full_filter_block|index_builder)|compaction_merging_iterator|format|merging_iterator)\.cc'
hot+='|^util/(cleanable|coding|comparator|crc32c.*|hash|random|slice|status|thread_local|xxhash)\.cc'

# A unit of this many files takes up to 2.3 GB of memory to compile.
unit_files=45
unit_kilobytes=2300000

# source_of CRATE: the directory in which Cargo keeps its source.
source_of() {
    cargo metadata --locked --format-version 1 |
        grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^/\"]*/Cargo.toml\"" | head -n 1 | cut -d '"' -f 4 | xargs dirname
}

# write_units NAME: divides the files on standard input among units of about equal length.
write_units() {
    sed 's/.*/#include "&"/' >"$1"
    split --number "l/$((($(wc -l <"$1") + unit_files - 1) / unit_files))" --additional-suffix .cc "$1" "unit-$1-"
}

# compile_unit FILE FLAGS...
compile_unit() {
    local level=-O0 units=(unit-*.cc) compiled
    [[ $1 != unit-fast-* ]] || level=-O2
    "$CXX" "${@:2}" "$level" -c "$1" -o "${1%.cc}.o" || exit 255
    compiled=(unit-*.o)
    printf '%12s RocksDB: %d of %d units done\n' Compiling "${#compiled[@]}" "${#units[@]}"
}

# compile VARIANT DIRECTORY, with the flags of the crate's build script for Linux.
compile() {
    local source lz4 linker jobs memory flags=()
    source=$(source_of librocksdb-sys)
    lz4=$(source_of lz4-sys)/liblz4/lib
    linker=$(rustc --print target-libdir)/../bin/rust-lld
    # .cargo/config.toml sets these for the crate's own build.
    [[ $(uname -m) != x86_64 ]] || flags+=(-msse4.2 -mpclmul)
    # With a section per function, the linker drops the callers of omitted sources.
    flags+=(-std=c++20 -fPIC -ffunction-sections -fdata-sections -w -include cstdint -DNDEBUG -DLZ4 -DHAVE_ALIGNED_NEW
        -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
        -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
        -I"$source/rocksdb/include" -I"$source/rocksdb" -I"$source" -I"$lz4")
    cd "$2"
    sed 's|^util/build_version.cc$|build_version.cc|' "$source/rocksdb_lib_sources.txt" >sources
    if [[ $1 == quick ]]; then
        # Clang needs half the time of GCC. It may be installed without a C++ library that it can use.
        if clang++ -std=c++20 -fsyntax-only -include memory -x c++ /dev/null 2>/dev/null; then : "${CXX:=clang++}"; fi
        grep -E "$hot" sources | write_units fast
        grep -Ev "$hot|$unused" sources | write_units slow
    else
        # Log messages contain the names of source files, which must not depend on the build's machine.
        flags+=(-ffile-prefix-map="${source%/*}=/cargo")
        write_units fast <sources
    fi
    memory=$(($(sed -n 's/^MemAvailable: *\([0-9]*\) kB/\1/p' /proc/meminfo) / unit_kilobytes))
    jobs=$(nproc)
    jobs=$((memory < 1 ? 1 : memory < jobs ? memory : jobs))
    printf '%12s RocksDB, once for all builds\n' Compiling
    export CXX=${CXX:-g++}
    export -f compile_unit
    printf '%s\n' unit-*.cc | xargs -P "$jobs" -I '{}' bash -c 'compile_unit "$@"' - '{}' "${flags[@]}"
    # The first copy of an inline function wins, so the optimized units must be linked first. The system's linker
    # takes twenty times as long as Rust's, which not every toolchain has.
    "$linker" -flavor gnu --relocatable -o rocksdb.o unit-*.o 2>/dev/null || ld --relocatable -o rocksdb.o unit-*.o
    ar crs librocksdb.a rocksdb.o
    find . -type f ! -name librocksdb.a -delete
}

[[ $# == 1 && $1 =~ ^(quick|complete)$ ]] || {
    echo "usage: $0 quick|complete" >&2
    exit 2
}
version=$(grep -A 1 '^name = "librocksdb-sys"$' Cargo.lock | sed -n 's/^version = "\(.*\)"$/\1/p')
recipe=$(grep -v '^ *#' "$script" | sha256sum | cut -c1-8)
library=${XDG_CACHE_HOME:-$HOME/.cache}/warren/rocksdb-$version-$(uname -m)-$1-$recipe
mkdir -p "${library%/*}"
exec 9>"$library.lock"
flock 9
if [[ ! -d $library ]]; then
    work=$(mktemp -d "$library.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    (compile "$1" "$work") >&2
    mv "$work" "$library"
fi
echo "$library"
