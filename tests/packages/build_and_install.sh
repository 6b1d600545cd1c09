#!/bin/bash
# Builds the files of a release, and tests the Debian packages on machines made of namespaces.
set -euo pipefail

work=$(mktemp -d)
export GNUPGHOME=$work/gnupg
mkdir -m 700 "$GNUPGHOME"
trap 'gpgconf --kill gpg-agent; rm -rf "$work"' EXIT
gpg --batch --quiet --passphrase '' --quick-generate-key "Test of packages" ed25519

files=$(SIGNING_KEY="Test of packages" RELAY=$CARGO_TARGET_DIR/quick/warren-relay deploy/dist.sh "$WARREN" "$work")
{ read -r package && read -r replacement && read -r archive && read -r checksums; } <<<"$files"
(cd "$work" && sha256sum --check --strict "$checksums")
[[ $(wc -l <"$checksums") == 6 ]]
gpg --verify "$checksums.asc" "$checksums"
for artifact in "$package" "$archive"; do
    for library in RocksDB SQLite jemalloc tokio warren-relay; do
        jq --exit-status --arg name "$library" 'any(.components[]; .name == $name)' "$artifact.cdx.json" >/dev/null
    done
done
[[ $(jq '.components | length' "$replacement.cdx.json") == 0 ]]
mkdir "$work/local"
tar --extract --file "$archive" --strip-components 1 --directory "$work/local"
[[ $("$work/local/bin/warren" --version) == "$("$WARREN" --version)" ]]
"$work/local/bin/warren-relay" --version
"$work/local/bin/warren" config check "$work/local/share/doc/warren/warren.toml"
lintian --fail-on error,warning --allow-root "$package" "$replacement"

# The same again, as a later version whose sample configuration has changed.
dpkg-deb --raw-extract "$package" "$work/later"
sed -i 's/^Version: .*/Version: 99/' "$work/later/DEBIAN/control"
echo "# A later version has changed this." >>"$work/later/etc/warren/warren.toml"
dpkg-deb --root-owner-group -Zgzip -z1 --build "$work/later" "$work" >/dev/null

# The machines, their network and their processes are in namespaces, which go with the test.
root=()
((EUID == 0)) || root=(sudo "HOME=$HOME" "XDG_CACHE_HOME=${XDG_CACHE_HOME:-$HOME/.cache}")
apart=("${root[@]}" unshare --mount --net --pid --cgroup --fork --kill-child --mount-proc)
if ! "${apart[@]}" bash -c 'mount -t cgroup2 cgroup2 /mnt && ip link add name lan type bridge'; then
    echo "SKIPPED: the installation of the packages: namespaces are not available"
    exit
fi
base=$("${root[@]}" tests/packages/debian.sh)
"${apart[@]}" python3 -m tests.packages.install "$base" "$package" "$work"/warren_99_*.deb
"${apart[@]}" python3 -m tests.packages.replace "$base" "$package" "$replacement"
"${apart[@]}" python3 -m tests.packages.failover "$base" "$archive" "$package" "$replacement"
