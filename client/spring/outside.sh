#!/bin/bash
# Does what docs/applications/spring.md says in a new application outside of the checkout: the
# library comes from a Maven repository, the dependency, properties and class from
# the page itself. Usage: outside.sh WARREN REPOSITORY, the latter being a folder that
# `mvn deploy` has filled.
set -euo pipefail
cd "$(dirname "$0")"

page=$PWD/../../docs/applications/spring.md
boot=$(sed -n 's/.*<spring-boot-3.version>\(.*\)<.*/\1/p' pom.xml)

# block LANGUAGE: the page's first block in it.
block() {
    sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" "$page" | sed '/^```$/q' | sed '/^```/d'
}

repository=$(realpath "$2")
warren=$(realpath "$1")
data=$(mktemp -d "${TMPDIR:-/tmp}/warren.XXXXXX")
trap '(($? == 0)) || tail -n 40 "$data"/node-*/log || true; "$warren" cluster down --data "$data" >/dev/null || true; rm -rf "$data"' EXIT
trap 'exit 130' INT TERM
"$warren" cluster up --data "$data" --amqp-port 0 --http-port 0 --detach >/dev/null
address=$(sed -n '/^\[amqp\]/,/^\[/s/^listen = "\(.*\)"/\1/p' "$data/node-2/config.toml")
application=$data/application
mkdir -p "$application"/src/main/{java,resources}

cat >"$application/pom.xml" <<EOF
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.springframework.boot</groupId>
    <artifactId>spring-boot-starter-parent</artifactId>
    <version>$boot</version>
  </parent>
  <groupId>new</groupId>
  <artifactId>new</artifactId>
  <version>1</version>
  <repositories>
    <!-- With a new name every time, Maven takes nothing that it has from earlier. -->
    <repository><id>$(basename "$data")</id><url>file://$repository</url></repository>
  </repositories>
  <dependencies>
    <dependency><groupId>org.xerial</groupId><artifactId>sqlite-jdbc</artifactId></dependency>
$(block xml)
  </dependencies>
  <build>
    <plugins>
      <plugin><groupId>org.springframework.boot</groupId><artifactId>spring-boot-maven-plugin</artifactId></plugin>
    </plugins>
  </build>
</project>
EOF
block properties >"$application/src/main/resources/application.properties"
mkdir "$application/src/main/java/shop"
{ echo 'package shop;' && block java; } >"$application/src/main/java/shop/Orders.java"
cat >"$application/src/main/java/shop/Application.java" <<'EOF'
package shop;

@org.springframework.boot.autoconfigure.SpringBootApplication
public class Application {
  public static void main(String[] arguments) {
    org.springframework.boot.SpringApplication.run(Application.class, arguments);
  }
}
EOF

cd "$application"
# Short-lived JVMs start faster with these options.
options=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC)
MAVEN_OPTS="${options[*]} ${MAVEN_OPTS:-}" mvn --batch-mode --quiet package
touch said
java "${options[@]}" -jar target/new-1.jar --spring.rabbitmq.addresses="amqp://guest:guest@$address" \
    --spring.datasource.url="jdbc:sqlite:$data/shop.db?busy_timeout=10000" >said 2>&1 &
process=$!
for ((tries = 0; tries < 600; tries++)); do
    if grep -q '^packed "tea"$' said; then
        kill "$process"
        wait "$process" || true
        echo "a new application has sent its first reliable message"
        exit 0
    fi
    kill -0 "$process" 2>/dev/null || break
    sleep 0.1
done
kill "$process" 2>/dev/null || true
tail -n 60 said
echo "the new application has not handled its message" >&2
exit 1
