#!/bin/bash
# The compiler as build.sh runs it. Usage: PGO_PHASE=generate|use PGO_DATA=DIRECTORY rustc.sh RUSTC ARGUMENTS
#
# Cargo's own settings would apply to all crates, and would change the symbol names by which a profile finds its functions.

trained=$(grep -v '^#' "${0%/*}/crates" | paste -sd '|')
# Without optimization, these would dominate the training.
computing='argon2|blake2|crc_fast|ring'

# Build scripts and macros have no target.
[[ " $* " == *" --target "* && " $* " =~ \ --crate-name\ ([a-z0-9_]+) ]] || exec "$@"
crate=${BASH_REMATCH[1]}
flags=()
if [[ $PGO_PHASE == generate ]]; then
    if [[ $crate =~ ^($trained)$ ]]; then
        flags=(-C "profile-generate=$PGO_DATA")
    elif [[ ! $crate =~ ^($computing)$ ]]; then
        # This skips LLVM's optimizations. `opt-level=0` would also change the functions that trained crates inline.
        flags=(-C no-prepopulate-passes -C "llvm-args=-opt-bisect-limit=0 -opt-bisect-verbose=false")
    fi
    [[ " $* " != *" --crate-type bin "* ]] ||
        flags+=(-C "link-arg=${0%/*}/exit.c" -C "link-arg=-Wl,--wrap=_exit,--undefined=__llvm_profile_runtime")
elif [[ $crate =~ ^($trained)$ ]]; then
    # These crates reach the linker as bitcode. Without `-pgso=false`, their untrained functions would be optimized for size.
    flags=(-C "profile-use=$PGO_DATA/merged.profdata" -C linker-plugin-lto -C llvm-args=-pgso=false)
elif [[ " $* " == *" --crate-type bin "* ]]; then
    # Only Rust's own linker is certain to read its bitcode.
    flags=(-C "link-arg=-B$("$1" --print target-libdir)/../bin/gcc-ld" -C "link-args=-fuse-ld=lld -Wl,--lto-O3,-mllvm,-pgso=false")
fi
exec "$@" "${flags[@]}"
