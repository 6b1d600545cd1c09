#!/bin/bash
# Installs the Debian packages that Warren needs, only those that are missing,
# and says which. Usage: prerequisites.sh build|python|proton|ldap|rust|clients|java|kafka|mqtt|drills|delivery|manual|page|deny|deb|packages|ctl-tools|rabbitmq
set -euo pipefail

what=${1:-build}
missing=()

# need COMMAND PACKAGE: the package, if the command is not there.
need() {
    command -v "$1" >/dev/null 2>&1 || missing+=("$2")
}

case $what in
build)
    need make make
    need g++ g++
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
    # Debian splits what `python3 -m venv` needs off.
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
    ;;
manual)
    need amqp-publish amqp-tools
    need curl curl
    ;;
page)
    need node nodejs
    need npm npm
    [[ -n ${CHROMIUM:-} ]] || need chromium chromium
    # The page takes this font where it is installed, as many machines have it.
    [[ -d /usr/share/fonts/opentype/inter || -d /usr/share/fonts/truetype/inter ]] || missing+=(fonts-inter)
    ;;
rust)
    need strace strace
    need redis-server redis-server
    need mariadb-install-db mariadb-server
    ;;
deny)
    need cargo-deny cargo-deny
    ;;
deb)
    need dh debhelper
    ;;
packages)
    need python3 python3
    need ip iproute2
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
*)
    echo "usage: $0 build|python|proton|ldap|rust|clients|java|kafka|mqtt|drills|delivery|manual|page|deny|deb|packages|ctl-tools|rabbitmq" >&2
    exit 2
    ;;
esac

if ((${#missing[@]})); then
    echo "installing from Debian: ${missing[*]}"
    if ! command -v apt-get >/dev/null 2>&1; then
        echo "this is no Debian machine: please install ${missing[*]} (or what they are called here)" >&2
        exit 1
    fi
    root=()
    if ((EUID != 0)); then
        command -v sudo >/dev/null 2>&1 || {
            echo "please run as root: apt-get install ${missing[*]}" >&2
            exit 1
        }
        root=(sudo)
    fi
    # The tests run their own slapd. This file keeps the package's service from starting.
    if [[ $what == ldap ]]; then
        "${root[@]}" install -D -m 644 /dev/null /etc/ldap/noslapd
    fi
    export DEBIAN_FRONTEND=noninteractive
    "${root[@]}" apt-get update -qq
    "${root[@]}" apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
    # The tests run their own Mosquitto too, and the package's service would occupy port 1883.
    if [[ " ${missing[*]} " == *" mosquitto "* && -d /run/systemd/system ]]; then
        "${root[@]}" systemctl disable --now mosquitto
    fi
fi

if [[ $what == build ]] && ! command -v cargo >/dev/null 2>&1; then
    echo "there is no Rust toolchain: see https://rustup.rs, then try again" >&2
    exit 1
fi
