"""The root file system of a container or of a build step."""

import pathlib
import subprocess
from collections.abc import Sequence

Path = pathlib.Path


def run(*command: str | Path) -> None:
    """Runs a command outside the containers."""
    subprocess.run(command, check=True)


class Root:
    """Read-only layers, bottom first, with a writable layer in `directory`/changes."""

    def __init__(self, layers: Sequence[Path], directory: Path):
        self.path = directory / "root"
        self.changes = directory / "changes"
        work = directory / "work"
        for path in (self.path, self.changes, work):
            path.mkdir(parents=True)
        lower = ":".join(map(str, reversed(layers)))
        run("mount", "-t", "overlay", "-o", f"lowerdir={lower},upperdir={self.changes},workdir={work}", "overlay", self.path)
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", self / "/dev")
        for device in ("null", "zero", "random", "urandom"):
            self.bind(Path("/dev", device), f"/dev/{device}")
        for name, target in (("fd", "fd"), ("stdin", "fd/0"), ("stdout", "fd/1"), ("stderr", "fd/2")):
            (self / f"/dev/{name}").symlink_to(f"/proc/self/{target}")

    def __truediv__(self, inside: str) -> Path:
        return self.path / inside.lstrip("/")

    def bind(self, source: Path, target: str, read_only: bool = False) -> None:
        """Mounts a file or directory, and creates a missing mount point as an engine does."""
        point = self / target
        if not point.exists():
            point.parent.mkdir(parents=True, exist_ok=True)
            point.mkdir() if source.is_dir() else point.touch()
        run("mount", "-o", "bind,ro" if read_only else "bind", source, point)

    def make_read_only(self) -> None:
        """Volumes keep their own mode."""
        run("mount", "-o", "remount,bind,ro", self.path)

    def enter(self) -> list[str | Path]:
        """The prefix that runs a command in this root, as the first process of new namespaces."""
        return ["unshare", "--mount", "--pid", "--ipc", "--fork", "--kill-child", "--mount-proc", "--root", self.path, "--wd", "/"]

    def unmount(self) -> None:
        run("umount", "--recursive", self.path)


def with_environment(environment: dict[str, str]) -> list[str]:
    """The prefix that runs a command with exactly these variables."""
    return ["/usr/bin/env", "--ignore-environment", *(f"{name}={value}" for name, value in environment.items())]
