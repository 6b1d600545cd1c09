#!/bin/sh
# Bitnami's entry point. It has no files to generate, because the node reads Bitnami's variables itself.
exec docker-entrypoint.sh "$@"
