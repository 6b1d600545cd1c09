#!/bin/bash
# Lints the management page and tests it in a browser against a three-node cluster.
# PICTURES=DIRECTORY saves screenshots of the main views.
# PAGE=DIRECTORY serves the page from disk instead of from the binary.
# Usage: check.sh [OPTIONS OF node --test]
set -euo pipefail
[[ -z ${PICTURES:-} ]] || PICTURES=$(realpath -m "$PICTURES")
cd "$(dirname "$0")"
# None of the dependencies needs an install script.
[[ node_modules/.package-lock.json -nt package-lock.json ]] || npm ci --silent --ignore-scripts --no-audit --no-fund
bin=$PWD/node_modules/.bin
"$bin/tsc" --project .
page=$(realpath ../../broker/protocols/http/page)
"$bin/prettier" --log-level warn --config prettier.config.js --check . "$page/**/*.js"
(cd ../.. && "$bin/eslint" --config tests/page/eslint.config.js "$page" tests/page/*.js)
node --test --test-reporter spec --test-concurrency 1 "$@" ./*.test.js
