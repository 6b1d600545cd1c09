#!/bin/bash
# The compiler as cargo.sh runs it. Usage: rustc.sh RUSTC ARGUMENTS
#
# A profile cannot tell a crate's tests from its library. In the profile `quick`, the tests of optimized crates would
# take minutes to optimize and seconds to run, except for the simulators. Cargo works without this script.
case " $* " in
*" --crate-name sim "* | *" --crate-name warren_replication "*) ;;
*" --test "*"/quick/deps "*) exec "$@" -C opt-level=0 ;;
esac
exec "$@"
