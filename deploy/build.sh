#!/bin/bash
# Builds targets of the workspace with the profile `quick`. Usage: build.sh TARGETS, such as `--bin warren`
#
# Cargo derives the features of dependencies from the selected packages, and from whether a test is among the targets.
# Because every build selects all packages and a test, the programs and the tests share one build of each crate.
exec "$(dirname "$0")/cargo.sh" build --profile quick --locked --workspace --test reference "$@"
