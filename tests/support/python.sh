#!/bin/bash
# Prints the path of a Python with the packages in tests/requirements.txt. The environment is created once, in the cache directory.
set -euo pipefail
cd "$(dirname "$0")/.."

venv=${XDG_CACHE_HOME:-$HOME/.cache}/warren/python-$(sha256sum requirements.txt | cut -c1-12)
mkdir -p "$(dirname "$venv")"
exec 9>"$venv.lock"
flock 9
if [[ ! -e $venv/complete ]]; then
    echo "creating a Python environment in $venv" >&2
    python3 -m venv --clear "$venv"
    "$venv/bin/python3" -m pip install --quiet --disable-pip-version-check -r requirements.txt >&2
    touch "$venv/complete"
fi
echo "$venv/bin/python3"
