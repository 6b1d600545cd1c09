"""Runs a Compose file."""

import functools
import shlex
import shutil
from collections.abc import Sequence
from typing import Any

import yaml

from .containers import DOCKER_CAPABILITIES, Container, Mount, Network, Spec
from .filesystem import Path
from .images import Builder
from .outside import Outside

SUPPORTED = {"image", "build", "hostname", "environment", "volumes", "user", "entrypoint", "command", "healthcheck", "depends_on",
             "read_only", "cap_drop", "security_opt", "ports"}
# Tests stop containers themselves.
IGNORED = {"restart", "stop_grace_period", "ulimits", "pull_policy"}


def words(command: str | list[str] | None) -> list[str] | None:
    return shlex.split(command) if isinstance(command, str) else command


def health_check(test: str | list[str] | None) -> list[str] | None:
    match test:
        case None:
            return None
        case str(line) | ["CMD-SHELL", line]:
            return ["/bin/sh", "-c", line]
        case ["CMD", *command]:
            return command
    raise NotImplementedError(f"health check {test}")


def merged(base: Any, override: Any) -> Any:
    """Compose's rules for several files, as far as the setups need them: mappings are merged, and lists are appended."""
    match base, override:
        case dict(), dict():
            return base | {key: merged(base.get(key), value) for key, value in override.items()}
        case list(), list():
            return base + override
    return override


class Project:
    """The services of a Compose file and its overrides. Bind mounts use a copy of the file's directory, `self.directory`."""

    def __init__(self, file: Path, builder: Builder, network: Network, overrides: Sequence[str] = ()):
        texts = (path.read_text().replace("$$", "$") for path in (file, *map(file.with_name, overrides)))
        self.network = network
        self.services = functools.reduce(merged, map(yaml.safe_load, texts))["services"]
        self.directory = network.directory / "project"
        # The copies get default permissions, whatever the umask of the checkout was.
        shutil.copytree(file.parent, self.directory, copy_function=shutil.copyfile)
        self.containers: dict[str, Container] = {}
        built = {}
        for name, service in self.services.items():
            assert not (unknown := service.keys() - SUPPORTED - IGNORED), f"{name}: unsupported keys {unknown}"
            tag = service.setdefault("image", name)
            if build := service.get("build"):
                assert tag not in built, f"several services build {tag}"
                build = {"context": build} if isinstance(build, str) else build
                context = (file.parent / build["context"]).resolve()
                built[tag] = builder.build(context / build.get("dockerfile", "Dockerfile"), context, build.get("target"))
        self.images = builder.images | built

    def __getitem__(self, name: str) -> Container:
        return self.containers[name]

    def up(self) -> "Project":
        """`docker compose up --wait`."""
        for name in self.services:
            self.start(name)
        for container in self.containers.values():
            if container.health_check and not self.is_job(container):
                container.wait_until_healthy()
        return self

    def expose(self, outside: Outside) -> None:
        """Publishes the ports of the form `ADDRESS:PORT:PORT`."""
        for name, container in self.containers.items():
            for address, published, port in (mapping.split(":") for mapping in self.services[name].get("ports", [])):
                outside.publish((address, int(published)), (container.address, int(port)))

    def down(self) -> None:
        """`docker compose down`, which keeps named volumes."""
        for container in reversed(self.containers.values()):
            if container.process.poll() is None:
                container.stop()
            self.network.remove_host(container.host)
        self.containers.clear()

    def is_job(self, container: Container) -> bool:
        return any(self.containers.get(name) is container and service.get("restart") == "no" for name, service in self.services.items())

    def start(self, name: str) -> Container:
        """Starts a service after its dependencies, unless it has been started."""
        if name in self.containers:
            return self.containers[name]
        service = self.services[name]
        for other, dependency in service.get("depends_on", {}).items():
            container = self.start(other)
            match dependency["condition"]:
                case "service_healthy":
                    container.wait_until_healthy()
                case "service_completed_successfully":
                    assert container.wait() == 0, f"{other} failed"
                case condition:
                    assert condition == "service_started", condition
        self.containers[name] = Container(self.network.add_host(service.get("hostname"), [name]), self.spec(service))
        return self.containers[name]

    def spec(self, service: dict) -> Spec:
        environment = service.get("environment", {})
        if isinstance(environment, list):
            environment = dict(pair.split("=", 1) for pair in environment)
        return Spec(
            self.images[service["image"]],
            environment={name: str(value) for name, value in environment.items()},
            mounts=[self.mount(*volume.split(":")) for volume in service.get("volumes", [])],
            entrypoint=words(service.get("entrypoint")),
            command=words(service.get("command")),
            health_check=health_check(service.get("healthcheck", {}).get("test")),
            user=service.get("user"),
            read_only=service.get("read_only", False),
            capabilities=() if service.get("cap_drop") == ["ALL"] else DOCKER_CAPABILITIES,
            no_new_privileges="no-new-privileges:true" in service.get("security_opt", []),
        )

    def mount(self, source: str, target: str, mode: str = "rw") -> Mount:
        if not source.startswith("."):
            return Mount(self.network.directory / f"volume-{source}", target, mode == "ro", is_volume=True)
        path = self.directory / source
        # Docker creates a missing directory, owned by root.
        if not path.exists():
            path.mkdir()
        return Mount(path, target, mode == "ro")
