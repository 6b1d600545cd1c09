#!/bin/bash
# The logging functions that Bitnami's chart sources. They write to standard error.

log() { [[ ${BITNAMI_QUIET:-false} =~ ^(true|yes|1)$ ]] || printf '%s %s\n' "$(date --utc +%FT%TZ)" "$*" >&2; }
info() { log INFO "$@"; }
warn() { log WARN "$@"; }
error() { log ERROR "$@"; }
debug() { [[ ! ${BITNAMI_DEBUG:-false} =~ ^(true|yes|1)$ ]] || log DEBUG "$@"; }
