"""`python -m unittest`, which also names skipped and slow tests. Usage: python -m tests.suites.unit ARGUMENTS OF UNITTEST"""

import time
import unittest

# A test is named if it takes longer.
SLOW_SECONDS = 10


class Result(unittest.TextTestResult):
    """Prints the lines that the runner's summary collects."""

    began = 0.0

    def startTest(self, test: unittest.TestCase) -> None:
        super().startTest(test)
        self.began = time.monotonic()

    def stopTest(self, test: unittest.TestCase) -> None:
        super().stopTest(test)
        if (seconds := time.monotonic() - self.began) > SLOW_SECONDS:
            self.stream.writeln(f"\n{seconds:.0f} s: {test.id()}")

    def addSkip(self, test: unittest.TestCase, reason: str) -> None:
        super().addSkip(test, reason)
        self.stream.writeln(f"\nSKIPPED: {test.id()}: {reason}")


class Runner(unittest.TextTestRunner):
    resultclass = Result


if __name__ == "__main__":
    unittest.main(module=None, testRunner=Runner)
