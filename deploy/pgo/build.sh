#!/bin/bash
# Builds $CARGO_TARGET_DIR/dist/warren with profile-guided and link-time optimization. Usage: build.sh [STEP...]
#
# The steps are `instrument`, `train` and `optimize`; naming some resumes a failed build. PGO_PROFILE=file replaces the
# first two with the profile of an earlier build. The profile that was used ends up beside the binary, as warren.profdata.
# The build needs an llvm-profdata with the major version of rustc's LLVM: `rustup component add llvm-tools`, or LLVM_PROFDATA=path.
set -euo pipefail
given_profile=${PGO_PROFILE:+$(realpath "$PGO_PROFILE")}
cd "$(dirname "$0")/../.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
host=$(rustc --print host-tuple)
work=$target/pgo
output=$work/$host/dist
instrumented=$work/warren-instrumented
profdata=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}
export PGO_DATA=$work/profiles

fail() {
    echo "$1" >&2
    exit 2
}

# build PHASE DESTINATION
build() {
    local recipe
    # Cargo does not see the wrapper's flags, so a change must delete the compiled crates. Macros and C libraries remain.
    recipe=$({ cat deploy/pgo/{rustc.sh,exit.c,crates} && if [[ $1 == use ]]; then cat "$PGO_DATA/merged.profdata"; fi; } | sha256sum)
    if [[ ! -f $work/recipe || $(<"$work/recipe") != "$recipe" ]]; then
        rm -rf "$output/deps"
        echo "$recipe" >"$work/recipe"
    fi
    PGO_PHASE=$1 RUSTC_WRAPPER=$PWD/deploy/pgo/rustc.sh CARGO_TARGET_DIR=$work \
        deploy/cargo.sh build --profile dist --locked --package warren --target "$host"
    install -D "$output/warren" "$2"
}

# uri SCHEME NODE
uri() {
    sed -n "/^\[$1\]/,/^\[/s|^listen = \"\(.*\)\"|--uri=$1://guest:guest@\1|p" "$cluster/node-$2/config.toml" | grep . ||
        fail "node $2 has no $1 listener"
}

# load MESSAGES OPTIONS...: fixed counts give each load the same weight on every machine.
load() {
    echo "training with --messages $*" >&2
    "$instrumented" bench --messages "$@" >/dev/null
}

train() (
    rm -rf "$PGO_DATA"
    unset LLVM_PROFILE_FILE
    cluster=$(mktemp -d "$work/cluster.XXXXXX")
    trap '"$instrumented" cluster down --data "$cluster" &>/dev/null || true; rm -rf "$cluster"' EXIT
    "$instrumented" cluster up --detach --data "$cluster" --amqp-port 0 --http-port 0 --all-protocols \
        --set cluster.lease=10s --set cluster.latency-tolerance=5s >/dev/null
    first=$(uri amqp 1)
    stomp=$(uri stomp 1)
    mqtt=$(uri mqtt 1)
    all=("$first" "$(uri amqp 2)" "$(uri amqp 3)")
    load 30000 "${all[@]}" --queues 60 --publishers 60 --consumers 60 --window 1 --prefetch 10 --single-acks
    load 15000 "${all[@]}" --publishers 3 --window 5 --consumers 20 --prefetch 1 --single-acks
    load 3000 "$first" --size 100 --window 1
    load 100000 "$first" --size 100
    load 50000 "${all[@]}" --queues 3 --publishers 3 --consumers 3
    load 1000 "${all[@]}" --size 65536 --window 50
    load 50000 "${all[@]}" --size 100 --queue-type stream
    load 20000 "${all[@]}" --size 100 --groups 100 --partitions 3
    load 20000 "${all[@]}" --size 100 --transient --no-ack
    load 20000 "$first" --size 100 --queue-type quorum --protocol amqp10
    load 20000 "$stomp" --size 100 --protocol stomp --declare-uri "${first#--uri=}"
    load 20000 "$mqtt" --size 100 --protocol mqtt
    "$instrumented" bench "$mqtt" --size 100 --protocol mqtt --fan-out 20 --window 100 --warm-up 0s --duration 1s >/dev/null
    "$instrumented" bench "$first" --size 100 --fill 50000 >/dev/null
    # A node writes its profile when it exits.
    "$instrumented" cluster down --data "$cluster" >/dev/null
    "$profdata" merge --output "$PGO_DATA/merged.profdata" "$PGO_DATA"/*.profraw
)

optimize() {
    # A newer file would make Cargo compile all trained crates again.
    [[ -z $given_profile ]] || install -D --compare -m 644 "$given_profile" "$PGO_DATA/merged.profdata"
    "$profdata" show --covered "$PGO_DATA/merged.profdata" | deploy/pgo/check.sh
    build use "$target/dist/warren"
    cp "$PGO_DATA/merged.profdata" "$target/dist/warren.profdata"
}

if [[ $given_profile ]]; then
    set -- optimize
elif (($# == 0)); then
    set -- instrument train optimize
fi
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
[[ $("$profdata" merge --version 2>/dev/null) == *"LLVM version $llvm."* ]] ||
    fail "llvm-profdata $llvm is missing: run \`rustup component add llvm-tools\`, set LLVM_PROFDATA, or build with PGO=0"
mkdir -p "$work"
for step; do case $step in
    instrument) build generate "$instrumented" ;;
    train) train ;;
    optimize) optimize ;;
    *) fail "usage: $0 [instrument] [train] [optimize]" ;;
esac done
