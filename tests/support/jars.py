"""Java libraries for tests that use javac and java directly."""

import fcntl
import hashlib
import os
import pathlib
import subprocess

CACHE = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "warren"
# These flags make a short-lived JVM start faster.
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto"]


def download(pom: pathlib.Path) -> str:
    """Downloads the dependencies of a Maven project into the cache directory once. Returns their class path."""
    jars = CACHE / f"jars-{hashlib.sha256(pom.read_bytes()).hexdigest()[:12]}"
    jars.mkdir(parents=True, exist_ok=True)
    with open(jars / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (jars / "complete").exists():
            subprocess.run(["mvn", "--quiet", "--batch-mode", "dependency:copy-dependencies", f"-DoutputDirectory={jars}"],
                           cwd=pom.parent, check=True, env=os.environ | {"MAVEN_OPTS": " ".join(JVM)})
            (jars / "complete").touch()
    return f"{jars}/*"
