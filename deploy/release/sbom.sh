#!/bin/bash
# Writes a CycloneDX SBOM beside each package or archive, as ARTIFACT.cdx.json. Installs cargo-cyclonedx if it is missing.
# Usage: SOURCE_DATE_EPOCH=seconds sbom.sh VERSION ARTIFACT..., with absolute paths
set -euo pipefail
cd "$(dirname "$0")/../.."

tool_version=0.5.10
tool=${XDG_CACHE_HOME:-$HOME/.cache}/warren/cargo-cyclonedx-$tool_version
native=deploy/release/native-libraries.json
declare -A documents=([warren]=broker/warren_bin.cdx.json [warren-relay]=client/relay/warren-relay_bin.cdx.json)

# crates OPTIONS OF CARGO TREE: prints name@version for each crate.
crates() {
    cargo tree --locked --prefix none "$@" | sed -n 's/^\([^ ]*\) v\([^ ]*\).*/\1@\2/p' | sort -u
}

# programs_in ARTIFACT. Links to another package's program do not count.
programs_in() {
    if [[ $1 == *.deb ]]; then dpkg-deb --contents "$1"; else tar --list --verbose --file "$1"; fi |
        sed -En 's#^-.*/bin/(warren|warren-relay)$#\1#p'
}

for crate in $(crates --package warren --package warren-relay --edges normal,build --invert cc --depth 1); do
    [[ $crate == cc@* ]] || jq --exit-status --arg crate "$crate" 'has($crate)' "$native" >/dev/null || {
        echo "$crate compiles C or C++ code: list the libraries that this version bundles in $native" >&2
        exit 1
    }
done

if [[ ! -x $tool/bin/cargo-cyclonedx ]]; then
    echo "compiling cargo-cyclonedx $tool_version, once: a few minutes" >&2
    CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --version "$tool_version" --root "$tool" cargo-cyclonedx
fi

# The tool writes its documents into the source tree.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git ls-files -z | xargs -0 cp --parents --target-directory "$work"
(cd "$work" && "$tool/bin/cargo-cyclonedx" cyclonedx --quiet --format json --spec-version 1.5 --describe binaries --no-build-deps)

for artifact in "${@:2}"; do
    inputs=(/dev/null)
    : >"$work/linked"
    for program in $(programs_in "$artifact"); do
        inputs+=("$work/${documents[$program]}")
        crates --package "$program" --edges normal,no-proc-macro >>"$work/linked"
    done
    component=$(jq --null-input --arg name "${artifact##*/}" --arg version "$1" --arg hash "$(sha256sum <"$artifact")" \
        '{type: "application", "bom-ref": $name, $name, $version, hashes: [{alg: "SHA-256", content: $hash[:64]}]}')
    jq --null-input --argjson artifact "$component" --rawfile linked "$work/linked" --slurpfile native "$native" \
        --from-file deploy/release/sbom.jq "${inputs[@]}" >"$artifact.cdx.json"
done
