#!/bin/bash
# Writes the files of a release, and prints their paths. Usage: [SIGNING_KEY=id] dist.sh WARREN DIRECTORY [VERSION]
#
# In that order, they are the Debian packages warren and warren-rabbitmq, an archive for other Linux systems, SHA256SUMS,
# the three SBOMs, the PGO profile if there is one beside WARREN, and the signature of SHA256SUMS if a key is given.
set -euo pipefail
deploy=$(dirname "$0")

packages=$("$deploy/debian/build.sh" "$@")
package=${packages%$'\n'*} replacement=${packages#*$'\n'}
directory=${package%/*}
version=$(dpkg-deb --field "$package" Version)
name=warren-${version%-*}-linux-$(uname -m)
archive=$directory/$name.tar.gz
checksums=$directory/SHA256SUMS
SOURCE_DATE_EPOCH=$(git -C "$deploy" log -1 --format=%ct)
export SOURCE_DATE_EPOCH

umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The archive has the package's binary, manual and completions, in the layout of /usr/local.
dpkg-deb --extract "$package" "$work/package"
mkdir "$work/$name"
mv "$work"/package/usr/{bin,share} "$work/$name"
rm -rf "$work/$name/share/lintian"
cp "$deploy"/{../LICENSE,warren.toml} "$work/$name/share/doc/warren"
tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --mtime "@$SOURCE_DATE_EPOCH" \
    --file "$archive" --directory "$work" "$name"

artifacts=("$package" "$replacement" "$archive")
"$deploy/release/sbom.sh" "$version" "${artifacts[@]}"
companions=("${artifacts[@]/%/.cdx.json}")
if [[ -f $1.profdata ]]; then
    companions+=("$directory/$name.profdata")
    install -m 644 "$1.profdata" "${companions[-1]}"
fi

(cd "$directory" && sha256sum "${artifacts[@]##*/}" "${companions[@]##*/}" >"$checksums")
# The signature of an earlier run would not match.
rm -f "$checksums.asc"
if [[ -n ${SIGNING_KEY-} ]]; then
    gpg --local-user "$SIGNING_KEY" --armor --detach-sign "$checksums"
    companions+=("$checksums.asc")
fi
printf '%s\n' "${artifacts[@]}" "$checksums" "${companions[@]}"
