#!/bin/bash
# Installs the missing Debian packages of some groups, which are listed below. Usage: prerequisites.sh [GROUP...]
# If another process holds one of apt's locks, it waits up to APT_LOCK_TIMEOUT=600 seconds.
set -euo pipefail

(($#)) || set -- build
timeout=${APT_LOCK_TIMEOUT:-600}
tools=${XDG_CACHE_HOME:-$HOME/.cache}/warren/bin
missing=()
missing_tools=()
root=()

# need COMMAND PACKAGE: installs the package if the command is missing.
need() {
    command -v "$1" >/dev/null 2>&1 || missing+=("$2")
}

# need_tool COMMAND PACKAGE...: extracts a missing command from the first package that exists. Installing it would start a server.
need_tool() {
    command -v "$1" >/dev/null 2>&1 || [[ -x $tools/$1 ]] || missing_tools+=("$*")
}

# Runs apt-get, and retries while a lock is held. Apt's own timeout covers dpkg's locks, but not those of the lists and archives.
apt_get() {
    local deadline=$((SECONDS + timeout)) errors lock reported=
    until errors=$(LC_ALL=C DEBIAN_FRONTEND=noninteractive "${root[@]}" apt-get -qq "$@" 2>&1 >/dev/null); do
        if ! lock=$(grep -m 1 -o 'Could not get lock.*' <<<"$errors"); then
            echo "$errors" >&2
            return 1
        elif ((SECONDS >= deadline)); then
            echo "apt is still locked after $timeout s; APT_LOCK_TIMEOUT sets the limit. $lock" >&2
            return 1
        fi
        [[ $reported ]] || echo "waiting up to $timeout s for apt. $lock" >&2
        reported=yes
        sleep 1
    done
    [[ -z $errors ]] || echo "$errors" >&2
}

# extract COMMAND PACKAGE...
extract() (
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    # Apt downloads as an unprivileged user.
    chmod 777 "$work"
    cd "$work"
    for package in "${@:2}"; do
        ! apt-cache show "$package" 2>/dev/null | grep '^Version:' >/dev/null || break
    done
    echo "extracting $1 from Debian's package $package"
    apt-get download -qq "$package"
    dpkg-deb --extract ./*.deb package
    install -D "package/usr/bin/$1" "$tools/$1.$$"
    mv "$tools/$1.$$" "$tools/$1"
)

for group; do case $group in
runner)
    need python3 python3
    ;;
build)
    need make make
    need g++ g++
    need clang++ clang
    # bindgen, for RocksDB's header: any libclang will do, but not libclang-cpp.
    if [[ -z ${LIBCLANG_PATH:-} ]] && ! compgen -G '/usr/lib/llvm-*/lib/libclang[.-][s1-9]*' >/dev/null &&
        ! compgen -G '/usr/lib/*/libclang[.-][s1-9]*' >/dev/null; then
        missing+=(libclang-dev)
    fi
    ;;
python)
    need python3 python3
    need openssl openssl
    need ip iproute2
    [[ -x /usr/sbin/haproxy ]] || need haproxy haproxy
    # Debian packages `python3 -m venv` separately.
    if ! command -v python3 >/dev/null 2>&1 || ! python3 -c 'import ensurepip, venv' >/dev/null 2>&1; then
        missing+=(python3-venv)
    fi
    ;;
proton)
    /usr/bin/python3 -c 'import proton' >/dev/null 2>&1 || missing+=(python3-qpid-proton)
    ;;
ldap)
    [[ -x /usr/sbin/slapd ]] || missing+=(slapd)
    ;;
clients)
    need python3 python3
    python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing+=(python3-venv)
    need node nodejs
    need npm npm
    need go golang-go
    need javac default-jdk-headless
    need php php-cli
    need ruby ruby
    need amqp-publish amqp-tools
    [[ -d /usr/share/gocode/src/github.com/rabbitmq/amqp091-go ]] || missing+=(golang-github-rabbitmq-amqp091-go-dev)
    [[ -e /usr/share/java/amqp-client.jar ]] || missing+=(librabbitmq-client-java)
    [[ -e /usr/share/php/PhpAmqpLib/autoload.php ]] || missing+=(php-amqplib)
    [[ -d /usr/share/rubygems-integration/all/gems/bunny-2.19.0 ]] || missing+=(ruby-bunny)
    ;;
java)
    need javac default-jdk-headless
    need mvn maven
    need redis-server redis-server
    need mariadb-install-db mariadb-server
    compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || missing+=(postgresql)
    ;;
kafka)
    need javac default-jdk-headless
    need mvn maven
    need kcat kcat
    need node nodejs
    need npm npm
    need go golang-go
    ;;
mqtt)
    [[ -x /usr/sbin/mosquitto ]] || need mosquitto mosquitto
    need mosquitto_sub mosquitto-clients
    ;;
drills)
    need ip iproute2
    need iptables iptables
    need mkfs.ext4 e2fsprogs
    need xfs_io xfsprogs
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || missing+=(libfaketime)
    ;;
delivery)
    need redis-server redis-server
    need mariadb-install-db mariadb-server
    # Debian keeps a server's programs out of PATH.
    compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || need postgres postgresql
    [[ -x /usr/sbin/pgbouncer ]] || need pgbouncer pgbouncer
    ;;
examples)
    need node nodejs
    need npm npm
    need go golang-go
    ;;
manual)
    need amqp-publish amqp-tools
    need curl curl
    ;;
page)
    need node nodejs
    need npm npm
    [[ -n ${CHROMIUM:-} ]] || need chromium chromium
    # The page uses this common font if it is installed.
    [[ -d /usr/share/fonts/opentype/inter || -d /usr/share/fonts/truetype/inter ]] || missing+=(fonts-inter)
    ;;
rust)
    need strace strace
    ;;
valgrind)
    need valgrind valgrind
    ;;
deny)
    need cargo-deny cargo-deny
    ;;
deb)
    need dh debhelper
    need jq jq
    ;;
nftables)
    need nft nftables
    ;;
packages)
    need python3 python3
    need ip iproute2
    need gpg gnupg
    need lintian lintian
    need mmdebstrap mmdebstrap
    ;;
ctl-tools)
    need ansible-playbook ansible
    need check_rabbitmq_server nagios-plugins-rabbitmq
    ;;
rabbitmq)
    [[ -x /usr/sbin/rabbitmq-server || -x /usr/lib/rabbitmq/bin/rabbitmq-server ]] || missing+=(rabbitmq-server)
    ;;
promtool)
    need_tool promtool promtool prometheus
    ;;
rabbitmqadmin)
    need_tool rabbitmqadmin rabbitmq-server
    ;;
*)
    echo "$0: unknown group $group" >&2
    exit 2
    ;;
esac done

if ((${#missing[@]})); then
    mapfile -t missing < <(printf '%s\n' "${missing[@]}" | sort -u)
    echo "installing from Debian: ${missing[*]}"
    if ! command -v apt-get >/dev/null 2>&1; then
        echo "this system is not Debian: please install ${missing[*]} or their equivalents" >&2
        exit 1
    fi
    if ((EUID != 0)); then
        command -v sudo >/dev/null 2>&1 || {
            echo "please run as root: apt-get install ${missing[*]}" >&2
            exit 1
        }
        root=(sudo)
    fi
    # The tests run their own slapd. This file keeps the package's service from starting.
    if [[ " ${missing[*]} " == *" slapd "* ]]; then
        "${root[@]}" install -D -m 644 /dev/null /etc/ldap/noslapd
    fi
    apt_get update
    apt_get install -y --no-install-recommends "${missing[@]}"
    # The tests run their own Mosquitto too, and the package's service would occupy port 1883.
    if [[ " ${missing[*]} " == *" mosquitto "* && -d /run/systemd/system ]]; then
        "${root[@]}" systemctl disable --now mosquitto
    fi
fi

if ((${#missing_tools[@]} && !${#missing[@]} && EUID == 0)); then
    apt_get update
fi
for tool in "${missing_tools[@]}"; do
    # shellcheck disable=SC2086
    extract $tool
done

if [[ " $* " == *" build "* ]] && ! command -v cargo >/dev/null 2>&1; then
    echo "there is no Rust toolchain: see https://rustup.rs, then try again" >&2
    exit 1
fi
