#!/bin/bash
# The compiler as cargo.sh runs it. Usage: rustc.sh RUSTC ARGUMENTS
#
# A profile cannot tell a crate's tests from its library. The tests of optimized crates
# take minutes to optimize and seconds to run, except for the simulators. Tests without
# debug assertions are release builds, such as benchmarks, and stay optimized.
case " $* " in
*" --crate-name sim "* | *" --crate-name warren_replication "*) ;;
*" --test "*) [[ " $* " == *" debug-assertions=on "* ]] && exec "$@" -C opt-level=0 ;;
esac
exec "$@"
