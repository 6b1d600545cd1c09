#!/bin/bash
# The preStop hook of Bitnami's chart. It stops the broker as soon as that causes no outage, or when time runs out.
# Usage: nodeshutdown.sh [-t SECONDS OF THE GRACE PERIOD] [-d true|false]
set -u
. /opt/bitnami/scripts/liblog.sh

# The seconds of the grace period that are left for the stop itself.
reserve=10
grace=0
while getopts t:d: option; do
    case $option in
    t) grace=$OPTARG ;;
    d) export BITNAMI_DEBUG=$OPTARG ;;
    *) grace=invalid && break ;;
    esac
done
if [[ ! $grace =~ ^(0|[1-9][0-9]*)$ ]]; then
    error "usage: $0 [-t SECONDS] [-d true|false]"
    exit 1
fi

if ((grace > reserve)); then
    debug "waiting up to $((grace - reserve)) seconds until the other nodes can serve all queues"
    timeout $((grace - reserve)) rabbitmq-upgrade --quiet --timeout $((grace - reserve)) await_online_quorum_plus_one ||
        warn "stopping the node although that may cause an outage"
fi
exec rabbitmqctl stop_app
