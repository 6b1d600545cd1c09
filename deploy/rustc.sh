#!/bin/bash
# The compiler as cargo.sh runs it. Usage: rustc.sh RUSTC ARGUMENTS
#
# Most test programs take minutes to optimize and seconds to run, and a profile
# cannot tell them from the program. Those that compute much stay optimized.
case " $* " in
*" --crate-name sim "* | *" --crate-name model "* | *" --crate-name warren_replication "* | *" --crate-name warren_membership "*) ;;
*" --test "*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
esac
exec "$@"
