#!/bin/bash
# Builds the images warren and warren-rabbitmq from an existing program, without compiling. Usage: build.sh FILE [TAG]
# FILE is the Debian package warren, the archive of a release, or the binary. ENGINE selects docker, podman or a similar command.
set -euo pipefail

fail() {
    echo "$1" >&2
    exit 2
}

# unpack FILE DIRECTORY: writes the files of the images' /usr to DIRECTORY/usr.
unpack() {
    mkdir -p "$2/usr"
    case $1 in
    *.deb) dpkg-deb --extract "$1" "$2" || fail "could not unpack the package $1" ;;
    *.tar.gz) tar --extract --gzip --file "$1" --strip-components 1 --directory "$2/usr" || fail "could not unpack the archive $1" ;;
    *)
        [[ $(head -c 4 "$1" | tr -d '\0') == $'\x7fELF' ]] || fail "$1 is not a .deb file, a .tar.gz file or a Linux program"
        install -D "$1" "$2/usr/bin/warren"
        [[ ! -f ${1%/*}/warren-relay ]] || install "${1%/*}/warren-relay" "$2/usr/bin"
        install -D --mode 644 "$root/LICENSE" "$2/usr/share/doc/warren/LICENSE"
        ;;
    esac
    [[ -f $2/usr/bin/warren ]] || fail "$1 does not contain the program warren"
}

(($# == 1 || $# == 2)) || fail "usage: $0 PACKAGE|ARCHIVE|BINARY [TAG]"
[[ -f $1 ]] || fail "$1 is not a file"
tag=${2:-latest}
root=$(realpath "$(dirname "$0")/../..")
engine=${ENGINE:-$(command -v docker || command -v podman)} || fail "neither docker nor podman is installed; ENGINE selects another command"
command -v "$engine" >/dev/null || fail "ENGINE=$engine is not a command"

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
unpack "$(realpath "$1")" "$context/program"
mkdir -p "$context/deploy/container"
cp -r "$root/deploy/container/rabbitmq" "$context/deploy/container"
# Older engines lack `--build-context` and `COPY --chmod`, and also run the stages that a target does not need. They
# get a Dockerfile without the compilation, and files that already have their modes.
chmod -R u=rwX,go=rX "$context/program" "$context/deploy"
{
    printf '%s\n' "FROM scratch AS program" "COPY program /"
    sed -n '/ AS base$/,$p' "$root/deploy/container/Dockerfile" | sed 's/ --chmod=[0-7]*//'
} >"$context/Dockerfile"

# Podman's default format has no health checks.
export BUILDAH_FORMAT=docker
for target in warren rabbitmq; do
    image=warren:$tag
    [[ $target == warren ]] || image=warren-$target:$tag
    "$engine" build --tag "$image" --target "$target" "$context" >&2
    echo "$image"
done
