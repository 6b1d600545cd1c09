#!/bin/bash
# Writes the files of a release, and prints their paths: the Debian packages warren and warren-rabbitmq, an archive for
# other Linux systems, and SHA256SUMS. Usage: dist.sh WARREN DIRECTORY [VERSION]
set -euo pipefail

packages=$("$(dirname "$0")/debian/build.sh" "$@")
package=${packages%$'\n'*} replacement=${packages#*$'\n'}
directory=${package%/*}
version=$(dpkg-deb --field "$package" Version)
name=warren-${version%-*}-linux-$(uname -m)

umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The archive has the package's binary, manual and completions, in the layout of /usr/local.
dpkg-deb --extract "$package" "$work/package"
mkdir "$work/$name"
mv "$work"/package/usr/{bin,share} "$work/$name"
rm -rf "$work/$name/share/lintian"
cp "$(dirname "$0")"/{../LICENSE,warren.toml} "$work/$name/share/doc/warren"
tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --file "$directory/$name.tar.gz" --directory "$work" "$name"

(cd "$directory" && sha256sum "${package##*/}" "${replacement##*/}" "$name.tar.gz" >SHA256SUMS)
printf '%s\n' "$package" "$replacement" "$directory/$name.tar.gz" "$directory/SHA256SUMS"
