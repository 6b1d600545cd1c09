#!/bin/bash
# Checks the Prometheus configuration in deploy/monitoring, and tests its alert rules.
set -euo pipefail
cd "$(dirname "$0")"

# promtool is extracted from Debian's package, because installing the package would start a server.
promtool=$(command -v promtool || echo "${XDG_CACHE_HOME:-$HOME/.cache}/warren/promtool")
if [[ ! -x $promtool ]]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    chmod 777 "$work"
    ((EUID != 0)) || apt-get update -qq
    # Debian 12 has the tool in the server's package.
    package=$(apt-cache search --names-only '^promtool$' | cut -d ' ' -f 1)
    (cd "$work" && apt-get download -qq "${package:-prometheus}")
    dpkg-deb --extract "$work"/*.deb "$work/package"
    install -D "$work/package/usr/bin/promtool" "$promtool.new"
    mv "$promtool.new" "$promtool"
fi

"$promtool" check config ../../deploy/monitoring/prometheus.yml
"$promtool" test rules outages.yml
