"""Runs a Celery application with its caller and its worker on different nodes. Chords need the `file` result backend.

    work.py CALLER_URI WORKER_URI rpc|file
"""

import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).parent
TIMEOUT = 60


class Worker:
    """A worker with one child process. `kill` terminates both."""

    def __init__(self, directory: pathlib.Path, uri: str, name: str):
        with open(directory / "log", "ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--concurrency", "1", "--loglevel", "INFO",
                 "--queues", "celery,ranked", "--hostname", f"{name}@here"],
                cwd=HERE, stdout=log, stderr=log, start_new_session=True, env=os.environ | {"CELERY_URI": uri})

    def kill(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def until(what: str, look) -> None:
    """Waits for a condition."""
    deadline = time.monotonic() + TIMEOUT
    while not look():
        assert time.monotonic() < deadline, what
        time.sleep(0.05)


def by_rpc(tasks) -> None:
    """The checks that need only replies."""
    results = [tasks.add.delay(number, 1).get(timeout=TIMEOUT) for number in range(20)]
    assert results == list(range(1, 21)), results
    print("results by rpc: 20")
    until("all notes are taken", lambda: len(tasks.noted()) == 5)
    assert tasks.noted() == ["9", "9", "5", "0", "0"], tasks.noted()
    print("priorities: in order")
    assert tasks.flaky.delay(3).get(timeout=TIMEOUT) == 3
    print("retry: well at the third try")
    started = time.time()
    assert tasks.add.apply_async((2, 3), countdown=2).get(timeout=TIMEOUT) == 5
    assert time.time() - started >= 2
    print("countdown: not before its time")
    for _ in range(3):
        tasks.add.apply_async((0, 0), countdown=3600)
    assert tasks.add.delay(2, 2).get(timeout=TIMEOUT) == 4
    print("prefetch: a task that is due in an hour blocks no other task")


def by_file(tasks, directory: pathlib.Path, worker: Worker, uri: str) -> Worker:
    """The checks that need stored results."""
    from celery import chord

    assert chord(tasks.add.s(number, number) for number in range(10))(tasks.total.s()).get(timeout=TIMEOUT) == 90
    print("chord: ten and their sum")
    result = tasks.careful.delay()
    until("the task begins", (directory / "begun").exists)
    worker.kill()
    worker = Worker(directory, uri, "second")
    assert result.get(timeout=TIMEOUT) == "done at the second time"
    print("acks_late: done by another worker, after kill -9")
    return worker


def main(directory: pathlib.Path) -> None:
    of_caller, of_worker, backend = sys.argv[1:]
    os.environ |= {"CELERY_URI": of_caller, "CELERY_FOLDER": str(directory), "CELERY_BACKEND": "rpc://"}
    if backend == "file":
        (directory / "results").mkdir()
        os.environ["CELERY_BACKEND"] = f"file://{directory}/results"
    sys.path.insert(0, str(HERE))
    import tasks

    if backend == "rpc":
        # All tasks are queued before the worker starts, and it fetches one at a time.
        for priority in (0, 9, 5, 9, 0):
            tasks.note.apply_async((priority,), queue="ranked", priority=priority)
    worker = Worker(directory, of_worker, "first")
    try:
        if backend == "rpc":
            by_rpc(tasks)
        else:
            worker = by_file(tasks, directory, worker, of_caller)
    except BaseException:
        print((directory / "log").read_text()[-6000:])
        raise
    finally:
        worker.kill()


with tempfile.TemporaryDirectory(prefix="warren-celery-") as directory:
    main(pathlib.Path(directory))
