"""Prints the IDs of the unittest cases in the modules and classes on the command line."""

import sys
import unittest
from collections.abc import Iterator


def ids(suite: unittest.TestSuite) -> Iterator[str]:
    for test in suite:
        yield from ids(test) if isinstance(test, unittest.TestSuite) else [test.id()]


if __name__ == "__main__":
    loader = unittest.TestLoader()
    print(*ids(loader.loadTestsFromNames(sys.argv[1:])), sep="\n")
    sys.exit("\n".join(loader.errors) or None)
