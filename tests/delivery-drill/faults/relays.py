"""The commands of the three relays, for the outbox `shop` and with default settings."""

import functools
import os
import pathlib
import subprocess

from databases import Database
from tests.support.jars import JVM

PROGRAMS = pathlib.Path(os.environ["CARGO_TARGET_DIR"]) / "quick"
DRILL = PROGRAMS / "warren-delivery-drill"
SPRING = pathlib.Path(__file__).resolve().parents[3] / "client/spring"


def endpoints(database: Database, port: int, broker: int) -> list[str]:
    return ["--database", database.url.format(port), "--broker", f"amqp://guest:guest@127.0.0.1:{broker}"]


def library(database: Database, port: int, broker: int) -> list:
    return [DRILL, "produce", "--rate", "0", *endpoints(database, port, broker)]


def standalone(database: Database, port: int, broker: int) -> list:
    return [PROGRAMS / "warren-relay", "--outbox", "shop", "--listen", "127.0.0.1:0", *endpoints(database, port, broker)]


@functools.cache
def build_spring_shop() -> str:
    """Returns its class path. The output directory is separate, because the starter's tests may be running."""
    subprocess.run(["mvn", "--batch-mode", "--quiet", "--projects", "together", "--also-make", "-Doutput=drill",
                    "-Dspotless.check.skip", "compile", "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath",
                    "-DincludeScope=runtime", "-Dmdep.outputFile=target/drill/classpath"],
                   cwd=SPRING, check=True, env=os.environ | {"MAVEN_OPTS": " ".join(JVM)})
    output = SPRING / "together/target/drill"
    return f"{output}/classes:{(output / 'classpath').read_text()}"


def spring(database: Database, port: int, broker: int) -> list:
    return ["java", *JVM, "-Xmx128m", "-cp", os.environ.get("SHOP_CLASSPATH") or build_spring_shop(), "shop.ShopApplication",
            "--spring.main.web-application-type=none", "--spring.main.keep-alive=true", "--spring.sql.init.mode=never",
            f"--spring.datasource.url={database.jdbc_url.format(port)}", f"--spring.rabbitmq.addresses=127.0.0.1:{broker}"]
