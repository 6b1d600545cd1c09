"""Java libraries for tests that use javac and java directly."""

import hashlib
import os
import pathlib
import subprocess

# These flags make a short-lived JVM start faster.
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto"]


def download(pom: pathlib.Path) -> str:
    """Downloads the dependencies of a Maven project into the cache directory once. Returns their class path."""
    cache = pathlib.Path(os.environ.get("XDG_CACHE_HOME", pathlib.Path.home() / ".cache"))
    jars = cache / "warren" / f"{pom.parent.parent.name}-jars-{hashlib.sha256(pom.read_bytes()).hexdigest()[:12]}"
    if not (jars / "complete").exists():
        subprocess.run(["mvn", "--quiet", "--batch-mode", "dependency:copy-dependencies", f"-DoutputDirectory={jars}"],
                       cwd=pom.parent, check=True, env=os.environ | {"MAVEN_OPTS": " ".join(JVM)})
        (jars / "complete").touch()
    return f"{jars}/*"
