"""A cluster whose nodes have a memory limit."""

import concurrent.futures
import contextlib
import os
import pathlib
import re
import resource
import time

from tests.support.cluster import LONG_LEASE, Cluster, Node, eventually, in_background

MIB = 1 << 20
# The longest time for one step of a test, in seconds.
STEP_TIMEOUT = float(os.environ.get("STEP_TIMEOUT", "300"))


def control_group(name: str, limit: int) -> pathlib.Path | None:
    """Creates a memory control group below this process's own, if that is possible."""
    own = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in own:
        group = pathlib.Path(f"/sys/fs/cgroup/memory{own['memory']}/{name}")
        limit_file = "memory.limit_in_bytes"
        swap_file = "memory.swappiness"
    else:
        group = pathlib.Path(f"/sys/fs/cgroup{own.get('', '')}/{name}")
        limit_file = "memory.max"
        swap_file = "memory.swap.max"
    try:
        group.mkdir()
        with open(group / limit_file, "r+") as file:
            file.write(str(limit))
    except OSError:
        with contextlib.suppress(OSError):
            group.rmdir()
        return None
    with contextlib.suppress(OSError):
        (group / swap_file).write_text("0")
    return group


class LimitedCluster(Cluster):
    """Each node runs in a control group. Where that is impossible, or with CGROUPS=0, it gets the watermark that the limit
    implies. In both cases, the test fails if a node exits or its resident memory exceeds the limit."""

    def __init__(self, *settings: str, nodes: int = 3, limit: int = 512 * MIB):
        files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
        super().__init__(LONG_LEASE, "node.threads=2", *settings, nodes=nodes)
        self.limit = limit
        self.uses_groups = os.environ.get("CGROUPS") != "0"
        self.groups = {}
        self.running = {}
        self.peaks = dict.fromkeys(self.nodes, 0)

    def __enter__(self):
        try:
            self.kill_all()
            for node in self.nodes:
                if self.uses_groups and (group := control_group(f"{self.data.name}-{node.name}", self.limit)):
                    self.groups[node] = group
                    node.prefix = ["sh", "-ec", 'echo $$ >"$0"; exec "$@"', str(group / "cgroup.procs")]
            self.start(*self.nodes)
        except BaseException:
            self.__exit__(Exception)
            raise
        return self

    def __exit__(self, kind, *_):
        try:
            if kind is None:
                self.check()
            else:
                print(self.describe("/health"))
                for node in self.running:
                    with contextlib.suppress(OSError):
                        print(f"--- pools of {node.name}:", node.get(f"/api/nodes/{node.name}").get("memory_budget"))
        finally:
            method = "control groups" if self.groups else "watermark only"
            print(f"peaks: {self.describe_peaks()} of {self.limit // MIB} MiB ({method})", flush=True)
            for process in self.processes:
                process.kill()
                process.wait()
            for group in self.groups.values():
                group.rmdir()
            super().__exit__(None)

    def describe_peaks(self) -> str:
        return ", ".join(str(peak // MIB) for peak in self.peaks.values())

    def check(self) -> None:
        """Records the peaks, and fails if a node has exited or exceeded the limit."""
        for node, process in self.running.items():
            assert process.poll() is None, f"{node.name} has exited with status {process.returncode}"
            status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
            if found := re.search(r"(?s)VmHWM:\s*(\d+).*RssFile:\s*(\d+)", status):
                # The kernel can evict the pages of the program, so they do not count.
                self.peaks[node] = max(self.peaks[node], (int(found[1]) - int(found[2])) << 10)
            assert node in self.groups or self.peaks[node] <= self.limit, f"{node.name} has used {self.peaks[node] // MIB} MiB"

    def step(self, what: str, work):
        """Runs a function while watching the nodes, and returns its result."""
        started = time.monotonic()
        future = in_background(work)
        while not concurrent.futures.wait([future], 0.1).done:
            self.check()
            assert time.monotonic() < started + STEP_TIMEOUT, f"timed out: {what}"
        if future.exception():
            # Clients notice a killed node before its parent does.
            time.sleep(1)
        self.check()
        result = future.result()
        print(f"  {what}: {time.monotonic() - started:.1f} s, peaks {self.describe_peaks()} MiB", flush=True)
        return result

    def until(self, what: str, look, interval: float = 0.1):
        return self.step(what, lambda: eventually(what, look, STEP_TIMEOUT, interval))

    def start(self, *nodes: Node) -> None:
        watermark = {"WARREN_ALARMS__MEMORY_HIGH_WATERMARK": f"{self.limit * 2 // 5 // MIB}MiB"}
        for node in nodes:
            self.run(node, **{} if node in self.groups else watermark)
            self.running[node] = self.processes[-1]
        self.until("serving", lambda: all(node.status("GET", "/health") == 200 for node in self.running))

    def crash(self, *nodes: Node) -> None:
        self.check()
        for node in nodes:
            process = self.running.pop(node)
            process.kill()
            process.wait()

    def restart_all(self) -> None:
        self.crash(*self.running)
        self.start(*self.nodes)

    def await_queues(self, names: list[str]) -> None:
        """Waits until these queues are in sync on exactly the running nodes."""

        def look() -> bool:
            rows = next(iter(self.running)).get("/api/queues?columns=name,state,in_sync")
            return set(names) <= {it["name"] for it in rows if it["state"] == "running" and len(it["in_sync"]) == len(self.running)}

        self.until(f"in sync on {len(self.running)} of the nodes", look, interval=0.1 + len(names) / 2000)
