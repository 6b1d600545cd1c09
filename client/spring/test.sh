#!/bin/bash
# Builds, checks and tests the Spring starter and samples, with Spring Boot 3.
#
# Usage: test.sh WARREN SHOP [--soak]
#
# SHOP is the program of client/examples/shop.rs, built with the features postgres and mysql.
# --soak repeats the process kills, runs every test with Spring Boot 4 too, and builds the application of docs/applications/spring.md.
set -euo pipefail
if (($# < 2 || $# > 3)) || [[ ${3:---soak} != --soak ]]; then
    echo "usage: $0 WARREN SHOP [--soak]" >&2
    exit 2
fi
WARREN=$(realpath "$1")
WARREN_SHOP=$(realpath "$2")
export WARREN WARREN_SHOP
cd "$(dirname "$0")"
repository=$(mktemp -d "${TMPDIR:-/tmp}/warren-maven.XXXXXX")
trap 'rm -rf "$repository"' EXIT

maven=(mvn --batch-mode --quiet -Dsurefire.failIfNoSpecifiedTests=false)
if (($# == 2)); then
    "${maven[@]}" verify
    if [[ $(mvn --version) =~ Java\ version:\ ([0-9]+) ]] && ((BASH_REMATCH[1] < 21)); then
        echo "SKIPPED: the starter with virtual threads: Maven does not use Java 21 or later"
    fi
    echo "test result: ok. Spring AMQP, Spring Cloud Stream and the starter work with Spring Boot 3"
    exit
fi

maven+=(-Drounds=10)
boot4=(--activate-profiles boot-4)
for java in /usr/lib/jvm/*-2[1-9]-*/bin/java; do
    if [[ -x $java ]]; then
        boot4+=("-Djvm=$java")
        break
    fi
done
[[ ${boot4[-1]} == -Djvm=* ]] || echo "SKIPPED: the starter with virtual threads: Java 21 or later is not installed"

"${maven[@]}" verify
"${maven[@]}" --activate-profiles release deploy -DskipTests -Dmaven.install.skip -DaltDeploymentRepository="here::file://$repository"
ls "$repository"/warren/warren-spring/*/*-{sources,javadoc}.jar >/dev/null
[[ $(ls "$repository/warren" | xargs) == "warren-spring warren-spring-boot3-starter warren-spring-boot4-starter warren-spring-parent" ]]
"${maven[@]}" "${boot4[@]}" verify
./outside.sh "$WARREN" "$repository"
echo "test result: ok. Spring AMQP, Spring Cloud Stream and the starter work with Spring Boot 3 and 4"
