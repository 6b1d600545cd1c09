#!/bin/bash
# Confirms of a quorum queue while one disk is slow or one link is cut: Warren beside RabbitMQ, three nodes each.
# Usage: partial.sh    RABBITMQ="4.2 3.10" selects the versions
set -euo pipefail
source tests/support/rabbitmq.sh

if [[ -z ${faults:-} ]]; then
    if ! unshare --net iptables --list >/dev/null 2>&1; then
        echo "SKIPPED: partial failures: cutting a link requires root and iptables" >&2
        exit
    fi
    # The namespace has no route to a package server.
    for version in $(rabbitmq_versions); do (rabbitmq_use "$version"); done
    faults=$(mktemp -d)
    trap 'rm -r "$faults"' EXIT
    faults=$faults unshare --net "$0"
    exit
fi

ip link set lo up
cc -shared -fPIC -o "$faults/slow_sync.so" tools/drill/src/local/slow_sync.c
mkdir "$faults"/{1,2,3}
# All nodes share one address, so the packet filter tells them apart by their groups.
rabbitmq_wrapper=$faults/node
cat >"$rabbitmq_wrapper" <<END
#!/bin/bash
exec setpriv --regid \$((60000 + \$1)) --clear-groups env LD_PRELOAD="$faults/slow_sync.so" SLOW_SYNC="$faults/\$1" "\${@:2}"
END
chmod +x "$rabbitmq_wrapper"

"$PYTHON" tests/versus/partial.py measure "$faults" Warren
for version in $(rabbitmq_versions); do
    (
        rabbitmq_use "$version"
        rabbitmq_up 3 "" >/dev/null
        "$PYTHON" tests/versus/partial.py measure "$faults" "RabbitMQ $version" \
            --uris "$(rabbitmq_uri 1)" "$(rabbitmq_uri 3)" --peer-ports "${rabbitmq_dist[1]}" "${rabbitmq_dist[2]}"
    )
done
"$PYTHON" tests/versus/partial.py print "$faults"
