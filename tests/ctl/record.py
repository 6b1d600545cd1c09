"""Records the results of RabbitMQ's commands; tests/support/record.sh starts the node and passes its environment.

    record.py VERSION WORK PROGRAMS

The complete output goes to standard output. The recording of 3.10 keeps only what differs from 4.2.
"""

import json
import os
import pathlib
import sys

from tests.ctl import script


def path(version: str) -> pathlib.Path:
    return pathlib.Path(__file__).with_name(f"recorded-{version}.json")


def read(version: str) -> dict[str, dict]:
    return json.loads(path(version).read_text())


def main(version: str, work: str, programs: str) -> None:
    results = script.run(script.Target(pathlib.Path(work), pathlib.Path(programs), dict(os.environ)), sys.stdout)
    if version != "4.2":
        newer = read("4.2")
        results = {command: result for command, result in results.items() if result != newer[command]}
    lines = (f"{json.dumps(command)}: {json.dumps(result, ensure_ascii=False)}" for command, result in results.items())
    path(version).write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
