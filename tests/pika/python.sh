#!/bin/bash
# Deprecated: use `make test SUITE=name WARREN=path`. `make suites` lists the suites.
exec "$(dirname "$0")/../support/python.sh"
