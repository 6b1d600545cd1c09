"""Builds an image by running the steps of its Dockerfile."""

import dataclasses
import hashlib
import json
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Callable

from .filesystem import Path, Root, run, with_environment

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclasses.dataclass(frozen=True)
class Image:
    """Layers, bottom first, and the configuration of a container."""

    layers: tuple[Path, ...]
    environment: dict[str, str] = dataclasses.field(default_factory=lambda: {"PATH": PATH})
    user: str = "0:0"
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    health_check: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    ports: tuple[str, ...] = ()


def stages(dockerfile: Path) -> dict[str, tuple[str, list[tuple[str, str]]]]:
    """The parent and the instructions of each stage, by name."""
    lines = [line for line in dockerfile.read_text().splitlines() if line.strip() and not line.lstrip().startswith("#")]
    found = {}
    steps = []
    for line in "\n".join(lines).replace("\\\n", "").splitlines():
        instruction, arguments = line.split(maxsplit=1)
        if instruction == "FROM":
            parent, *name = arguments.split(" AS ")
            found[name[0] if name else str(len(found))] = (parent, steps := [])
        else:
            steps.append((instruction, arguments))
    return found


def split_flags(arguments: str) -> tuple[dict[str, str], str]:
    """The leading `--name=value` flags, and the rest."""
    flags = {}
    while flag := re.match(r"--([\w-]+)=(\S+)\s+", arguments):
        flags[flag[1]], arguments = flag[2], arguments[flag.end():]
    return flags, arguments


def command_line(arguments: str) -> tuple[str, ...]:
    """A command in exec form or in shell form."""
    return tuple(json.loads(arguments)) if arguments.startswith("[") else ("/bin/sh", "-c", arguments)


class Builder:
    """Keeps layers in `cache` until a step copies files. Later layers go to `scratch`, because those files change.

    `images` replaces a registry. As with `docker build --build-context`, its names also override stages.
    """

    def __init__(self, images: dict[str, Image], cache: Path, scratch: Path):
        self.images = images
        self.cache = cache
        self.scratch = scratch

    def build(self, dockerfile: Path, context: Path, target: str | None = None) -> Image:
        """Builds `target`, by default the last stage, and the stages that it needs."""
        known = stages(dockerfile)

        def resolve(name: str) -> Image:
            return self.images[name] if name in self.images else self.build(dockerfile, context, name)

        parent, steps = known[target or list(known)[-1]]
        image = resolve(parent)
        for instruction, arguments in steps:
            match instruction:
                case "RUN":
                    image = self.run(image, arguments)
                case "COPY":
                    flags, paths = split_flags(arguments)
                    # The copied files must be in the top layer of the other stage.
                    source = resolve(flags.pop("from")).layers[-1] if "from" in flags else context
                    image = self.copy(image, source, *paths.split(), **flags)
                case _:
                    image = dataclasses.replace(image, **configuration(image, instruction, arguments))
        return image

    def run(self, image: Image, arguments: str) -> Image:
        """A RUN step. It shares the caller's network."""
        assert image.user == "0:0", "RUN after USER is not supported"
        command = [*with_environment({"HOME": "/root"} | image.environment), *command_line(arguments)]

        def change(root: Root) -> None:
            root.bind(Path("/etc/resolv.conf"), "/etc/resolv.conf", read_only=True)
            done = subprocess.run([*root.enter(), *command], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
            assert done.returncode == 0, f"RUN {arguments}\n{done.stdout}{done.stderr}"

        is_cached = self.scratch not in image.layers[-1].parents
        return self.add_layer(image, self.cache if is_cached else self.scratch, command, change)

    def copy(self, image: Image, context: Path, source: str, target: str, chown: str = "0:0", chmod: str = "") -> Image:
        """A COPY step with one source."""
        path = context / source.lstrip("/")

        def change(root: Root) -> None:
            if path.is_dir():
                assert (chown, chmod) == ("0:0", ""), "flags are not supported for directories"
                run("cp", "--recursive", "--preserve=mode", "--no-target-directory", path, root / target)
                return
            copy = root / target / path.name if target.endswith("/") else root / target
            owner, group = chown.split(":")
            run("install", "-D", "--owner", owner, "--group", group, "--mode", chmod or f"{path.stat().st_mode & 0o777:o}", path, copy)

        return self.add_layer(image, self.scratch, [path, target, chown, chmod], change)

    def add_layer(self, image: Image, store: Path, step: list, change: Callable[[Root], None]) -> Image:
        layer = store / hashlib.sha256(repr((image.layers, step)).encode()).hexdigest()[:16]
        if not layer.exists():
            store.mkdir(parents=True, exist_ok=True)
            # The rename makes a layer visible only when it is complete.
            directory = Path(tempfile.mkdtemp(dir=store))
            root = Root(image.layers, directory)
            try:
                change(root)
            finally:
                root.unmount()
            root.changes.rename(layer)
            shutil.rmtree(directory)
        return dataclasses.replace(image, layers=(*image.layers, layer))


def configuration(image: Image, instruction: str, arguments: str) -> dict:
    """The fields of the image that an instruction changes."""
    match instruction:
        case "ENV":
            expanded = re.sub(r"\$(\w+)", lambda name: image.environment.get(name[1], ""), arguments)
            return {"environment": image.environment | dict(pair.split("=", 1) for pair in shlex.split(expanded))}
        case "USER":
            return {"user": arguments}
        case "ENTRYPOINT":
            return {"entrypoint": command_line(arguments)}
        case "CMD":
            return {"command": command_line(arguments)}
        case "HEALTHCHECK":
            return {"health_check": command_line(split_flags(arguments)[1].removeprefix("CMD "))}
        case "VOLUME":
            return {"volumes": (*image.volumes, *arguments.split())}
        case "EXPOSE":
            return {"ports": (*image.ports, *arguments.split())}
    raise NotImplementedError(f"{instruction} {arguments}")
