#!/bin/bash
# Builds the Debian packages warren and warren-rabbitmq from a binary, and prints their paths in that order.
# Usage: build.sh WARREN DIRECTORY [VERSION]
# RELAY names the program warren-relay, unless it is beside WARREN.
set -euo pipefail

warren=$(realpath "$1")
relay=$(realpath -m "${RELAY:-${warren%/*}/warren-relay}")
[[ -x $relay ]] || { echo "$relay is missing: build the package warren-relay, or set RELAY" >&2 && exit 2; }
mkdir -p "$2"
directory=$(realpath "$2")
cd "$(dirname "$0")/../.."

umask 022
parent=$(mktemp -d)
trap 'rm -rf "$parent"' EXIT
work=$parent/warren
mkdir "$work"

# A build between two releases sorts after the earlier one and before the next.
version=${3:-$("$warren" --version | cut -d ' ' -f 2)+$(TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M --format=%cd)-1}
maintainer=$(git log -1 --format='%an <%ae>')

cp -r deploy/debian "$work/debian"
sed -i "s/MAINTAINER/$maintainer/" "$work/debian/control"
cat >"$work/debian/changelog" <<END
warren ($version) unstable; urgency=medium

  * changelog.gz tells what is new.

 -- $maintainer  $(git log -1 --date=rfc --format=%cd)
END
cp CHANGELOG.md "$work/changelog"

install -D "$warren" "$work/usr/bin/warren"
"$warren" manual "$work/usr/share/man/man1" >/dev/null
install "$relay" "$work/usr/bin/warren-relay"
"$relay" --manual >"$work/usr/share/man/man1/warren-relay.1"
completions=$work/usr/share/bash-completion/completions
mkdir -p "$completions" "$work"/usr/share/{zsh/vendor-completions,fish/vendor_completions.d}
"$warren" completion bash >"$completions/warren"
"$warren" completion zsh >"$work/usr/share/zsh/vendor-completions/_warren"
"$warren" completion fish >"$work/usr/share/fish/vendor_completions.d/warren.fish"

doc=$work/usr/share/doc/warren
mkdir -p "$doc/examples" "$work/etc/warren"
deploy/libraries.sh >"$doc/libraries.txt"
cp -r docs/{*.md,getting-started,applications,operations,reference,internals} "$doc"
cp -r deploy/{*.toml,*.cfg,drill-commands,monitoring,nodes} "$doc/examples"
rm "$doc/examples/warren.toml"
cp -r client/schema "$doc/examples"
cp deploy/policy.toml "$work/etc/warren"
sed 's|^#data = "data"$|data = "/var/lib/warren"|' deploy/warren.toml >"$work/etc/warren/warren.toml"
grep -q '^data = ' "$work/etc/warren/warren.toml"
"$warren" config check "$work/etc/warren/warren.toml" >/dev/null

# The packages are written to the parent directory.
(cd "$work" && debian/rules binary) >"$parent/log" 2>&1 || {
    cat "$parent/log" >&2
    exit 1
}
for package in "$parent"/warren_*.deb "$parent"/warren-rabbitmq_*.deb; do
    mv "$package" "$directory"
    echo "$directory/${package##*/}"
done
