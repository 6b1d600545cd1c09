#!/bin/bash
# Lets this checkout reuse the builds that another one has left in a shared target directory. Usage: reuse_builds.sh TARGET_DIR
#
# Cargo recompiles a crate if one of its files is newer than its build. A new clone would therefore recompile all crates,
# and an old checkout would get the builds of a different source. When the checkout changes, this script gives each
# file the modification time of an identical file in the previous checkout, or else the current time.
set -euo pipefail
mkdir -p "$1"
record=$(realpath "$1")/checkout
cd -P "$(dirname "$0")/.."

# Whether the build of this file depends on the location of its checkout.
is_tied_to_checkout() {
    [[ $1 == *.rs ]] && grep -Pqz 'CARGO_MANIFEST_DIR|(include\w*!\(|#\[path =)\s*"\.\./' "$1"
}

exec 9>>"$record"
flock 9
previous=$(<"$record")
[[ $previous != "$PWD" ]] || exit 0
if [[ -n $previous ]]; then
    git ls-files -z --cached --others --exclude-standard | while IFS= read -r -d '' file; do
        if cmp -s "$previous/$file" "$file" && ! is_tied_to_checkout "$file"; then
            touch --no-create --reference "$previous/$file" "$file"
        else
            touch --no-create "$file"
        fi
    done
fi
echo "$PWD" >"$record"
