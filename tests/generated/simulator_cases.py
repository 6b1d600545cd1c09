"""The simulator in tests/virtual-time keeps its promises for small programs. $SIMULATOR is its path."""

import inspect
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Callable
from typing import Any

PRELUDE = """
import json, os, random, socket, subprocess, sys, threading, time
from tests.generated.simulation import *

def echo_server():
    '''Returns the port of an echo server on the machine `server`.'''
    program = ("import socket; s = socket.create_server(('127.0.0.1', 0)); print(s.getsockname()[1], flush=True); c = s.accept()[0]\\n"
               "while data := c.recv(65536): c.sendall(data)")
    server = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, env=os.environ | {MACHINE_VARIABLE: "server"})
    return server, int(server.stdout.readline())

def timed(work):
    started = time.monotonic()
    work()
    return time.monotonic() - started
"""


def simulate(program: str, seed: int = 0) -> tuple[Any, dict[str, Any]]:
    """Runs a program that sets `result`, and returns that value and the simulator's summary."""
    source = PRELUDE + inspect.cleandoc(program) + "\nprint(json.dumps(result))"
    with tempfile.TemporaryDirectory() as directory:
        summary = pathlib.Path(directory) / "summary.json"
        command = [os.environ["SIMULATOR"], "--seed", str(seed), "--summary", summary, "--", sys.executable, "-c", source]
        output = subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=120).stdout
        return json.loads(output), json.loads(summary.read_text())


class Simulator(unittest.TestCase):
    def assert_between(self, low: float, value: float, high: float) -> None:
        self.assertTrue(low <= value <= high, f"{value} is not between {low} and {high}")

    def test_a_seed_determines_the_order_of_threads_and_the_random_bytes(self) -> None:
        program = """
            result = [random.random()]
            def work(name):
                for _ in range(20):
                    time.sleep(0)
                    result.append(name)
            threads = [threading.Thread(target=work, args=(name,)) for name in "abc"]
            [it.start() for it in threads]
            [it.join() for it in threads]
        """
        first, again, other = (simulate(program, seed) for seed in (1, 1, 2))
        self.assertEqual(first, again)
        self.assertNotEqual(first[0][0], other[0][0])
        self.assertNotEqual(first[0][1:], other[0][1:])

    def test_a_day_passes_for_all_processes_without_a_wait(self) -> None:
        seconds, _ = simulate("""
            before = time.time()
            subprocess.run(["sleep", "86400"], check=True)
            result = int(subprocess.check_output(["date", "+%s"])) - before
        """)
        self.assert_between(86_399, seconds, 86_401)

    def test_a_cut_stalls_a_connection_until_the_next_retransmission_after_it(self) -> None:
        (seconds, effects, echo), _ = simulate("""
            client = socket.create_connection(("127.0.0.1", echo_server()[1]))
            set_path("server", "", is_cut=True)
            effects = []
            threading.Timer(10, lambda: effects.append(set_path("server", ""))).start()
            client.sendall(b"hello")
            echo = []
            result = [timed(lambda: echo.append(client.recv(5).decode())), effects[0], echo[0]]
        """)
        # The attempts follow after 0.2, 0.6, 1.4, 3.0, 6.2 and 12.6 seconds.
        self.assert_between(12.6, seconds, 12.8)
        self.assertEqual((effects, echo), (6, "hello"))

    def test_a_connection_is_refused_after_its_process_is_killed_and_times_out_across_a_cut(self) -> None:
        errors, _ = simulate("""
            server, port = echo_server()
            def attempt():
                try:
                    socket.create_connection(("127.0.0.1", port), timeout=5)
                except OSError as error:
                    return type(error).__name__
            set_path("", "server", is_cut=True)
            result = [attempt()]
            server.kill()
            threading.Timer(2, set_path, ("", "server")).start()
            result += [attempt(), attempt()]
        """)
        self.assertEqual(errors, ["TimeoutError", "ConnectionRefusedError", "ConnectionRefusedError"])

    def test_each_fault_takes_its_time(self) -> None:
        def seconds_with(fault: str, work: str) -> float:
            return simulate(f"""
                client = socket.create_connection(("127.0.0.1", echo_server()[1]))
                {fault}
                result = timed(lambda: {work})
            """)[0]

        echo = "(client.sendall(b'x'), client.recv(1))"
        cases: list[tuple[str, str, Callable[[float], bool]]] = [
            ("", echo, lambda seconds: seconds < 0.2),
            ("set_path('', 'server', delay_ms=3000)", echo, lambda seconds: 3 <= seconds < 3.2),
            ("set_machine('', sync_ms=4000)", "os.fsync(1)", lambda seconds: 4 <= seconds < 4.2),
            ("set_machine('server', is_frozen=True); threading.Timer(5, set_machine, ['server']).start()", echo,
             lambda seconds: 4.8 <= seconds < 5.2),
            ("set_machine('server', run_ms=1, pause_ms=6999)", echo, lambda seconds: 0.5 <= seconds < 7.2),
        ]
        for fault, work, is_expected in cases:
            with self.subTest(fault):
                self.assertTrue(is_expected(seconds := seconds_with(fault, work)), seconds)

    def test_a_wrong_clock_moves_only_the_wall_clock(self) -> None:
        (wall, monotonic), _ = simulate("""
            before = time.time(), time.monotonic()
            set_machine("", clock_error_ms=-60_000)
            result = time.time() - before[0], time.monotonic() - before[1]
        """)
        self.assert_between(-60, wall, -59.8)
        self.assert_between(0, monotonic, 0.2)

    def test_a_process_can_be_killed_in_the_turn_that_wakes_it(self) -> None:
        status, _ = simulate("""
            child = subprocess.Popen([sys.executable, "-c", "import os, time; os.read(0, 1); time.sleep(60)"], stdin=subprocess.PIPE)
            time.sleep(5)
            os.write(child.stdin.fileno(), b"x")
            os.kill(child.pid, 9)
            result = child.wait()
        """)
        self.assertEqual(status, -9)

    def test_the_exit_status_is_the_commands(self) -> None:
        self.assertEqual(subprocess.run([os.environ["SIMULATOR"], "--", "sh", "-c", "exit 7"], check=False).returncode, 7)
