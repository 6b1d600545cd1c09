# shellcheck shell=bash disable=SC2034
# Runs RabbitMQ nodes in a private directory with a private epmd, independent of the system's service. Source this file.
#   rabbitmq_install            installs Debian's package if it is missing
#   rabbitmq_use_4 [PREFIX]     selects RabbitMQ 4.2 instead, from a conda environment that micromamba creates if needed
#   rabbitmq_versions           prints the versions to compare with: $RABBITMQ, or 3.10, and 4.2 if it is installed
#   rabbitmq_use VERSION        selects 3.10 or 4.2. Call it in a subshell to select another one later
#   rabbitmq_up NODES PLUGINS [LINE OF rabbitmq.conf...]
#                               starts nodes in a temporary directory, until the shell exits. Sets rabbitmq_http for a management plugin
#   rabbitmq_start DIR [NODES]  starts three nodes, with a policy that mirrors classic queues
#   rabbitmq_uri N              prints the URI of node N
#   rabbitmq_command FILE       writes FILE, a rabbitmqctl for node 1
#   rabbitmq_signal NAME        signals all nodes. STOP frees the CPUs; send CONT within 30 seconds
#   rabbitmq_stop               stops the nodes and epmd
# Optional variables: rabbitmq_plugins (comma-separated), rabbitmq_config (lines of rabbitmq.conf), rabbitmq_erlang_flags,
# rabbitmq_wrapper (a program that runs each server; it gets the node's number and the command),
# and rabbitmq_unmirrored=1, which omits the mirroring policy that RabbitMQ 4 rejects.

rabbitmq_bin=/usr/lib/rabbitmq/bin
rabbitmq_4_prefix=${RABBITMQ_4_PREFIX:-${XDG_CACHE_HOME:-$HOME/.cache}/warren/rabbitmq-4.2}
rabbitmq_dir=
rabbitmq_epmd_pid=
rabbitmq_ports=()
# The nodes share rabbitmq.conf, so each serves a second protocol at the number of its AMQP port on another loopback address.
# shellcheck disable=SC2016
rabbitmq_second_listener='127.0.0.2:$(RABBITMQ_NODE_PORT)'

rabbitmq_install() {
    if [[ ! -x $rabbitmq_bin/rabbitmq-server ]]; then
        "$(dirname "${BASH_SOURCE[0]}")/../../deploy/prerequisites.sh" rabbitmq
        # Debian's package starts a service, which the tests do not use.
        if [[ -d /run/systemd/system ]]; then
            echo "stopping and disabling the rabbitmq-server service that came with the package"
            systemctl disable --now rabbitmq-server
        fi
    fi
}

rabbitmq_use_4() {
    local prefix
    prefix=$(realpath -m "${1:-$rabbitmq_4_prefix}")
    if [[ ! -x $prefix/bin/rabbitmq-server ]]; then
        if ! command -v micromamba >/dev/null; then
            echo "RabbitMQ 4.2 is installed with micromamba, which is not on the PATH" >&2
            return 1
        fi
        micromamba create --yes --prefix "$prefix" --channel conda-forge rabbitmq-server=4.2
    fi
    PATH=$prefix/bin:$PATH
    rabbitmq_bin=$prefix/lib/rabbitmq/sbin
    rabbitmq_unmirrored=1
}

rabbitmq_versions() {
    if [[ -x $rabbitmq_4_prefix/bin/rabbitmq-server ]]; then echo "${RABBITMQ:-4.2 3.10}"; else echo "${RABBITMQ:-3.10}"; fi
}

rabbitmq_use() {
    case $1 in
    3.10) rabbitmq_install ;;
    4.2) rabbitmq_use_4 >&2 ;;
    *) echo "RabbitMQ $1 is not supported: use 3.10 or 4.2" >&2 && return 2 ;;
    esac
}

# An unused port of 127.0.0.1, below the ephemeral range.
free_port() {
    local port
    while port=$((20000 + RANDOM % 12000)) && (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done
    echo "$port"
}

# The environment of node N, for the server and for rabbitmqctl.
rabbitmq_node() {
    local n=$1
    shift
    env -i PATH="$PATH" LANG=C.UTF-8 HOME="$rabbitmq_dir" \
        ERL_EPMD_PORT="$rabbitmq_epmd" ERL_EPMD_ADDRESS=127.0.0.1 \
        RABBITMQ_NODENAME="versus$n@localhost" \
        RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 RABBITMQ_NODE_PORT="${rabbitmq_ports[n]}" \
        RABBITMQ_DIST_PORT="${rabbitmq_dist[n]}" \
        RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="-kernel inet_dist_use_interface {127,0,0,1} ${rabbitmq_erlang_flags:-}" \
        RABBITMQ_BASE="$rabbitmq_dir" RABBITMQ_MNESIA_BASE="$rabbitmq_dir/data" RABBITMQ_LOG_BASE="$rabbitmq_dir/log" \
        RABBITMQ_PID_FILE="$rabbitmq_dir/pid$n" RABBITMQ_CONFIG_FILE="$rabbitmq_dir/rabbitmq.conf" \
        RABBITMQ_ENABLED_PLUGINS_FILE="$rabbitmq_dir/plugins" RABBITMQ_CONF_ENV_FILE=/dev/null \
        "$@"
}

rabbitmq_start() {
    rabbitmq_dir=$1
    local nodes=${2:-3}
    mkdir -p "$rabbitmq_dir/data" "$rabbitmq_dir/log"
    echo "[${rabbitmq_plugins:-}]." >"$rabbitmq_dir/plugins"
    {
        echo 'cluster_formation.peer_discovery_backend = classic_config'
        for ((n = 1; n <= nodes; n++)); do
            echo "cluster_formation.classic_config.nodes.$n = versus$n@localhost"
        done
        # RabbitMQ 4's first node would otherwise look for the others for two minutes.
        echo 'cluster_formation.discovery_retry_limit = 2'
        echo 'log.file.level = warning'
        echo 'log.console = false'
        echo "${rabbitmq_config:-}"
    } >"$rabbitmq_dir/rabbitmq.conf"
    (umask 077 && head -c 20 /dev/urandom | od -An -tx1 | tr -d ' \n' >"$rabbitmq_dir/.erlang.cookie")
    chmod 400 "$rabbitmq_dir/.erlang.cookie"
    rabbitmq_epmd=$(free_port)
    rabbitmq_dist=()
    for ((n = 1; n <= nodes; n++)); do
        rabbitmq_ports[n]=$(free_port)
        rabbitmq_dist[n]=$(free_port)
    done
    epmd -port "$rabbitmq_epmd" -address 127.0.0.1 &
    rabbitmq_epmd_pid=$!
    for ((n = 1; n <= nodes; n++)); do
        rabbitmq_node "$n" ${rabbitmq_wrapper:+"$rabbitmq_wrapper" "$n"} "$rabbitmq_bin/rabbitmq-server" >"$rabbitmq_dir/log/out$n" 2>&1 &
        # One after the other: each joins those before it.
        rabbitmq_node "$n" "$rabbitmq_bin/rabbitmqctl" --quiet --timeout 180 wait --timeout 180 "$rabbitmq_dir/pid$n" || {
            echo "RabbitMQ node $n did not start:" >&2
            tail -n 20 "$rabbitmq_dir/log/out$n" >&2
            return 1
        }
    done
    rabbitmq_node 1 "$rabbitmq_bin/rabbitmqctl" --quiet await_online_nodes "$nodes"
    if [[ -n ${rabbitmq_unmirrored:-} ]]; then return; fi
    rabbitmq_node 1 "$rabbitmq_bin/rabbitmqctl" --quiet set_policy --apply-to queues \
        mirrored '^mirrored' '{"ha-mode":"all","ha-sync-mode":"automatic"}'
}

rabbitmq_up() {
    local nodes=$1
    rabbitmq_plugins=$2
    shift 2
    if [[ $rabbitmq_plugins == *_management* ]]; then
        rabbitmq_http=$(free_port)
        set -- "$@" "management.tcp.ip = 127.0.0.1" "management.tcp.port = $rabbitmq_http"
    fi
    rabbitmq_config=$(printf '%s\n' "$@")
    rabbitmq_dir=$(mktemp -d "${TMPDIR:-/tmp}/warren-rabbitmq.XXXXXX")
    # A frozen node handles no signal but CONT.
    trap 'rabbitmq_signal CONT 2>/dev/null || true; rabbitmq_stop; rm -rf "$rabbitmq_dir"' EXIT
    trap 'exit 130' INT TERM
    echo "starting RabbitMQ in $rabbitmq_dir" >&2
    rabbitmq_start "$rabbitmq_dir" "$nodes"
}

rabbitmq_uri() {
    echo "amqp://guest:guest@127.0.0.1:${rabbitmq_ports[$1]}"
}

rabbitmq_command() {
    {
        echo '#!/bin/bash'
        declare -p PATH rabbitmq_bin rabbitmq_dir rabbitmq_epmd rabbitmq_ports rabbitmq_dist
        declare -f rabbitmq_node
        echo 'rabbitmq_node 1 "$rabbitmq_bin/rabbitmqctl" --quiet "$@"'
    } >"$1"
    chmod +x "$1"
}

rabbitmq_signal() {
    local pid
    for pid in "$rabbitmq_dir"/pid*; do
        if [[ -s $pid ]]; then kill "-$1" "$(cat "$pid")"; fi
    done
}

rabbitmq_stop() {
    # The nodes in the reverse order of their start, epmd last.
    local n
    for n in 3 2 1; do
        if [[ -s $rabbitmq_dir/pid$n ]]; then
            end_process "$(cat "$rabbitmq_dir/pid$n")"
            rm -f "$rabbitmq_dir/pid$n"
        fi
    done
    if [[ -n $rabbitmq_epmd_pid ]]; then
        end_process "$rabbitmq_epmd_pid"
        rabbitmq_epmd_pid=
    fi
}

# Terminates a process, and kills it after 30 seconds.
end_process() {
    local pid=$1
    kill -TERM "$pid" 2>/dev/null || return 0
    for _ in {1..300}; do
        kill -0 "$pid" 2>/dev/null || return 0
        sleep 0.1
    done
    kill -KILL "$pid" 2>/dev/null || true
}
