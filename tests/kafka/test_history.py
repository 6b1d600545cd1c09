"""The drill's checker finds each kind of violation."""

import unittest

from tests.kafka.history import History, Outcome, Record, Transaction, check


def correct() -> History:
    plain = [Record("plain", 0, 0, "a"), Record("plain", 0, 1, "b")]
    ledger = [Record("ledger", 0, 0, "c1"), Record("ledger", 1, 0, "c2"), Record("ledger", 0, 5, "u1"),
              Record("ledger", 1, 4, "u2")]
    copy = [Record("copy", 0, 0, "a"), Record("copy", 0, 2, "b")]
    transactions = [Transaction(["c1", "c2"], Outcome.COMMITTED), Transaction(["x"], Outcome.ABORTED),
                    Transaction(["u1", "u2"], Outcome.UNKNOWN), Transaction(["v"], Outcome.UNKNOWN)]
    return History([Record("plain", 0, None, "a"), plain[1]], {"a"}, transactions, {"live": plain[:1]},
                   plain + ledger + copy, {"copy": "plain"})


def without(history: History, value: str, topic: str | None = None) -> None:
    history.final = [it for it in history.final if it.value != value or topic not in (None, it.topic)]


class Checker(unittest.TestCase):
    def test_a_correct_history_passes(self):
        self.assertEqual(check(correct()), {})

    def test_each_violation_is_found(self):
        for kind, damage in [
            ("lost", lambda it: without(it, "a")),
            ("lost", lambda it: without(it, "b")),
            ("lost", lambda it: without(it, "c2")),
            ("duplicate", lambda it: it.final.append(Record("plain", 0, 2, "b"))),
            ("duplicate", lambda it: it.final.append(Record("copy", 0, 4, "b"))),
            ("acknowledgement without an offset", lambda it: it.inferred.clear()),
            ("offset with two values", lambda it: it.reads["live"].append(Record("plain", 0, 1, "z"))),
            ("value at two offsets", lambda it: it.acknowledged.append(Record("plain", 0, 7, "b"))),
            ("aborted read", lambda it: it.final.append(Record("ledger", 2, 0, "x"))),
            ("aborted read", lambda it: it.reads["live"].append(Record("ledger", 2, 0, "x"))),
            ("torn transaction", lambda it: without(it, "u2")),
            ("read that is no prefix of the log", lambda it: it.reads.update(skipping=it.final[1:2])),
            ("read that is no prefix of the log", lambda it: it.reads["live"].append(Record("ledger", 2, 0, "v"))),
            ("incomplete copy", lambda it: without(it, "b", "copy")),
        ]:
            with self.subTest(kind):
                history = correct()
                damage(history)
                self.assertIn(kind, check(history))
