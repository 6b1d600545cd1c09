#!/usr/bin/env python3
"""Lists the keys of rabbitmq.conf that RabbitMQ installations accept.

Usage: record_keys.py PLUGINS_DIRECTORY... > broker/config/src/rabbitmq/keys.txt
"""

import re
import sys
import textwrap
from collections import defaultdict
from pathlib import Path

leaves = defaultdict(set)
for directory in sys.argv[1:]:
    for schema in Path(directory).glob("*/priv/schema/*.schema"):
        text = re.sub(r"(?m)^\s*%.*$", "", schema.read_text())
        for key in re.findall(r'\{\s*mapping\s*,\s*"([^"]+)"', text):
            parent, _, leaf = re.sub(r"\$\w+", "$", key).rpartition(".")
            leaves[parent].add(leaf)

print("# The keys of RabbitMQ 3.10 and 4.2, recorded by tests/rabbitmq-conf/record_keys.py.")
for parent in sorted(leaves):
    for line in textwrap.wrap(" ".join(sorted(leaves[parent])), 118 - len(parent), break_long_words=False):
        print(f"{parent}: {line}")
