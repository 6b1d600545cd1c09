#!/usr/bin/env python3
"""Adds the keys of rabbitmq.conf that a RabbitMQ release accepts to broker/config/src/rabbitmq/keys.txt.

Usage: record_keys.py DIRECTORY...

A directory is `plugins` of an installation, or `deps` of the source tree. The keys of earlier releases stay in the file.
"""

import re
import sys
import textwrap
from collections import defaultdict
from pathlib import Path

KEYS = Path(__file__).parents[2] / "broker/config/src/rabbitmq/keys.txt"


def keys_in(schema: Path, directory: Path):
    """The keys of a schema, with those of the partial schemas that it includes."""
    text = re.sub(r"(?m)^\s*%.*$", "", schema.read_text())
    yield from re.findall(r'\{\s*mapping\s*,\s*"([^"]+)"', text)
    for name, options in re.findall(r'(?s)\{include_partial,\s*\{\w+,\s*"(\w+)"\}(.*?)\}\.', text):
        prefix = re.search(r'\{prefix,\s*"([^"]+)"', options)[1]
        excluded = options.partition("exclude")[2]
        partial = next(directory.glob(f"*/priv/schema/{name}.partial"))
        yield from (f"{prefix}.{key}" for key in keys_in(partial, directory) if f'"{key}"' not in excluded)
        if "disable_with" in options:
            yield prefix


heading, *lines = KEYS.read_text().splitlines()
leaves = defaultdict(set)
for parent, _, known in (line.partition(":") for line in lines):
    leaves[parent].update(known.split())
for directory in map(Path, sys.argv[1:]):
    for schema in directory.glob("*/priv/schema/*.schema"):
        for key in keys_in(schema, directory):
            parent, _, leaf = re.sub(r"\$\w+", "$", key).rpartition(".")
            leaves[parent].add(leaf)

lines = [f"{parent}: {line}" for parent in sorted(leaves)
         for line in textwrap.wrap(" ".join(sorted(leaves[parent])), 118 - len(parent), break_long_words=False)]
KEYS.write_text("\n".join([heading, *lines, ""]))
