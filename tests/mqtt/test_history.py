"""The drill's checker must find each kind of violation."""

import unittest

from tests.mqtt.history import History, Message, check

ONE = Message("p", 1, 1)
TWO = Message("p", 2, 1)
ONCE = Message("q", 1, 2)
WILL = Message("device", 0, 2)
ALL = [ONE, TWO, ONCE, WILL]


def violations(messages, name="session", **more):
    return list(check(History(sent=set(ALL), due=set(ALL), received={name: messages}, **more)))


class Checker(unittest.TestCase):
    def test_what_mqtt_allows_is_accepted(self):
        self.assertEqual(violations([*ALL, ONE], retained=[(3, 3), (3, 4)]), [])
        self.assertEqual(violations([ONCE, *reversed(ALL)], "shared"), [])
        self.assertEqual(violations([TWO], "direct"), [])

    def test_each_violation_is_found(self):
        for found, expected in (
            (violations(ALL[1:]), "a message was lost"),
            (violations(ALL[:-1], "shared"), "a will is missing"),
            (violations([ONCE, ONCE], "direct"), "a QoS 2 message was duplicated"),
            (violations(ALL[::-1]), "a publisher's order changed"),
            (violations([*ALL, Message("p", 3, 1)]), "a message was never sent"),
            (violations(ALL, discarded={WILL}), "a discarded will was published"),
            (violations(ALL, retained=[(3, 2)]), "a retained value was stale"),
        ):
            self.assertEqual(found, [expected])
