#!/bin/bash
# Rustdoc for `cargo test --doc`. Usage: rustdoc.sh ARGUMENTS OF RUSTDOC
#
# Rustdoc takes seconds to find that a crate has no doctests, so this skips crates whose sources have
# no code fence, no indented text in a doc comment, and no other form of documentation.
may_be_doctest=$'//[/!](.*(```|~~~|\t)| {4})|\\bdoc *=|/\\*[*!]'
for argument; do
    if [[ $argument == *.rs && " $* " == *" --test "* ]]; then
        grep --recursive --quiet --extended-regexp --include '*.rs' "$may_be_doctest" "$(dirname "$argument")"
        (($? == 1)) && exit 0
    fi
done
exec rustdoc "$@"
