"""The comparison with recorded counts, and the counts that it reads from a dump of callgrind."""

import pathlib

from tests.versus import callgrind
from tests.versus.callgrind import ALLOCATIONS, INSTRUCTIONS, SYSTEM_CALLS
from tests.versus.recorded import regressions

RECORDED = {"many leader": {INSTRUCTIONS: 70_000, ALLOCATIONS: 27, SYSTEM_CALLS: 0.6}}


def test_only_a_clear_increase_is_a_regression():
    for name, tolerated, too_high in ((INSTRUCTIONS, 76_000, 78_000), (ALLOCATIONS, 29, 30), (SYSTEM_CALLS, 1.2, 1.6)):
        for count, expected in ((0, 0), (tolerated, 0), (too_high, 1)):
            found = list(regressions(RECORDED, {"many leader": RECORDED["many leader"] | {name: count}}))
            assert len(found) == expected, (name, count, found)
    assert list(regressions(RECORDED, {})) == ["many leader: not measured"]


def test_reading_the_clock_is_no_system_call(tmp_path: pathlib.Path):
    dump = tmp_path / "callgrind.1-01"
    dump.write_text("events: Ir sysCount sysTime\n"
                    "fn=main\n0 100\ncfn=send\ncalls=3 0\n0 30 3\n"
                    "fn=send\n0 30 3\n"
                    "fn=clock_gettime@@GLIBC_2.17\n0 50 5\n"
                    "totals: 180 8\n")
    assert callgrind.take(dump).figures == {INSTRUCTIONS: 180, SYSTEM_CALLS: 3, ALLOCATIONS: 0}
