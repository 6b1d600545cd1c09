# `make` lists the targets. The binary is built with the release profile, and everything else with
# the development profile: see docs/decisions/0001-build-profiles.md.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

# Outside the tree, so that a fresh clone reuses earlier builds.
export CARGO_TARGET_DIR ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/warren/target
WARREN := $(CARGO_TARGET_DIR)/release/warren
CARGO := deploy/cargo.sh
# Another package selection would change features, and so recompile the shared dependencies.
WORKSPACE := --locked --workspace
DEBUG := $(CARGO_TARGET_DIR)/debug

# The suites of `make test`. Within each lane of the runner they start in this order, so the longest come first.
SUITES := rust doctests lint spring pika-queues pika-failover page pika-links chaos packages authorization delivery \
	authentication drop-in drill conformance-recorded ctl manual kafka stream mqtt stomp amqp10 conversions modes clients fuzz alerts
RUN_SUITES = tests/suites/run.py "$(WARREN)" $(JOBS)
JOBS ?= 4

DATA ?= data/cluster
NODES ?= 3
SEEDS ?= 2000
MESSAGES ?= 20000
TIME ?= 10s
BOUND ?= large
DRILLS ?= all
QUEUES ?= 2000
SEED ?= 1
FROM ?= 0.3.0
DEB ?= $(CARGO_TARGET_DIR)/debian

.PHONY: help
help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-23s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: cluster
cluster: build ## Run three local nodes until Ctrl-C (DATA=data/cluster, NODES=3)
	@exec "$(WARREN)" cluster up --data "$(DATA)" --nodes $(NODES) --all-protocols --policy deploy/policy.toml

.PHONY: build
build: prerequisites ## Build the warren binary
	$(CARGO) build --release --locked --package warren

.PHONY: prerequisites
prerequisites: ## Install missing Debian packages for the build
	@deploy/prerequisites.sh build

.PHONY: deb
deb: build ## Build the Debian packages (VERSION=0.2.0-1, DEB=output directory)
	@deploy/prerequisites.sh deb
	deploy/debian/build.sh "$(WARREN)" "$(DEB)" $(VERSION)

.PHONY: test
test: format ## Run everything that CI runs (JOBS=4 suites at a time)
	@for what in build python proton ldap rust clients java drills delivery manual page deb packages; do \
		deploy/prerequisites.sh $$what; \
	done
	@tests/pika/python.sh >/dev/null
	@python3 -m unittest discover --start-directory tests/suites
	@CARGO_INCREMENTAL=0 $(RUN_SUITES) $(SUITES)
	@echo "test result: ok. everything that make test runs has passed"

.PHONY: soak
soak: soak-simulations soak-store soak-chaos soak-protocols soak-fuzz docs ## Run the long tests; each prerequisite can run alone

.PHONY: soak-simulations soak-store soak-chaos soak-protocols soak-fuzz
soak-simulations: prerequisites
	WARREN_SEEDS=10000 $(CARGO) test $(WORKSPACE) --lib -- sim::
	$(MAKE) simulate SEEDS=20000
soak-store: prerequisites
	@deploy/prerequisites.sh rust
	WARREN_FAULTS=all $(CARGO) test $(WORKSPACE) --test suite -- faults::
soak-chaos: build
	@deploy/prerequisites.sh drills
	"$(WARREN)" drill chaos --seeds 20
	"$(WARREN)" drill chaos --seeds 3 --upgrade-from "$$(tests/earlier.sh $(FROM))"
soak-protocols:
	$(MAKE) jms kafka-exactly-once kafka-drill mqtt-drill upgrade
	$(MAKE) spring SOAK=1
	$(MAKE) delivery TIME=5m
soak-fuzz:
	$(MAKE) fuzz TIME=5m

.PHONY: format
format: ## Check code formatting
	$(CARGO) fmt --all --check

.PHONY: lint
lint: prerequisites ## Run clippy and ruff; warnings are errors
	$(CARGO) clippy $(WORKSPACE) --all-targets -- --deny warnings
	@deploy/prerequisites.sh python
	"$$(tests/pika/python.sh)" -m ruff check

.PHONY: check
check: format lint links ## Run the pre-commit checks: formatting, lints, links and unit tests
	$(CARGO) test $(WORKSPACE) --lib --bins

.PHONY: rust
rust: prerequisites ## Run the Rust tests: unit tests, doctests, simulations and clusters of processes
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh rust
	@$(RUN_SUITES) rust doctests

# The runner of the suites reads the paths of the binaries from these messages.
.PHONY: test-binaries
test-binaries: prerequisites
	$(CARGO) test $(WORKSPACE) --no-run --message-format json-render-diagnostics

.PHONY: doctests
doctests: prerequisites ## Run the examples in the API documentation
	RUSTDOC="$(CURDIR)/tests/suites/rustdoc.sh" $(CARGO) test $(WORKSPACE) --doc --no-fail-fast

.PHONY: fuzz
fuzz: TIME = 4s
fuzz: ## Fuzz the parsers of client input (TIME=4s per target)
	@fuzz/run.sh "$(TIME)"

.PHONY: simulate
simulate: prerequisites ## Simulate clusters with injected faults (SEEDS=2000, or MINUTES=10)
	WARREN_SEEDS=$(SEEDS) $(if $(MINUTES),WARREN_MINUTES=$(MINUTES)) $(CARGO) test $(WORKSPACE) --test sim -- the_promises disturbances partitions_keep --nocapture --test-threads 1

.PHONY: scale
scale: prerequisites ## Simulate the catalog and gossip at 100 nodes and a million queues (needs 4 GB of memory)
	$(CARGO) test --release --locked --package warren-catalog --package warren-membership --lib \
		-- scale::a_hundred_nodes --ignored --nocapture --test-threads 1

.PHONY: model
model: prerequisites ## Model-check the protocol with larger bounds (BOUND="messages=2,elections=1")
	WARREN_MODEL="$(BOUND)" $(CARGO) test $(WORKSPACE) --lib -- model::promises --nocapture

.PHONY: proof
proof: prerequisites ## Write the tables of mutations in docs/PROOF.md
	$(CARGO) test $(WORKSPACE) --lib --test sim -- proof::write_table --ignored

.PHONY: histories
histories: prerequisites ## Record the simulators' missing and outdated histories (RULE=one mutation)
	WARREN_RECORD=1 $(CARGO) test $(WORKSPACE) --lib --test sim -- proof::$(RULE) --skip every_mutation

.PHONY: system
system: build ## Run only the tests against clusters of processes
	WARREN="$(WARREN)" $(CARGO) test $(WORKSPACE) --test cluster

.PHONY: docs
docs: prerequisites ## Build the API documentation; warnings are errors
	RUSTDOCFLAGS="--deny warnings --allow rustdoc::private-intra-doc-links" $(CARGO) doc $(WORKSPACE) --no-deps --document-private-items

.PHONY: links
links: ## Check the links, anchors, paths and Make targets in the documentation
	@deploy/prerequisites.sh python
	python3 tests/docs/links.py

.PHONY: manual
manual: links build ## Check the links, and run the examples of README.md and docs/modes.md
	@deploy/prerequisites.sh manual
	WARREN="$(WARREN)" "$$(tests/pika/python.sh)" -m unittest discover --start-directory tests/docs

.PHONY: pika
pika: pika-queues pika-failover pika-links ## Run the tests that use the pika client (MESSAGES=20000)

pika-%: build
	@deploy/prerequisites.sh python
	tests/pika/run.sh "$(WARREN)" $(MESSAGES) $*

.PHONY: upgrade
upgrade: build ## Test a rolling upgrade and a rollback (FROM=commit, or BEFORE=path of a binary)
	@deploy/prerequisites.sh python
	WARREN="$(WARREN)" "$$(tests/pika/python.sh)" tests/pika/released.py --upgrade "$(or $(BEFORE),$$(tests/earlier.sh $(FROM)))"

.PHONY: conformance-recorded
conformance-recorded: build ## Compare Warren with the recorded behaviour of RabbitMQ 3.10 and 4.2
	@deploy/prerequisites.sh python
	tests/conformance/run.sh "$(WARREN)"

.PHONY: conformance
conformance: build ## Record RabbitMQ 3.10 and 4.2 again, then compare (installs rabbitmq-server, needs micromamba)
	@deploy/prerequisites.sh python
	tests/conformance/run.sh "$(WARREN)" --live

.PHONY: authorization
authorization: build ## Check every HTTP route and AMQP method for every combination of tags, in own and foreign vhosts
	@deploy/prerequisites.sh python
	tests/authorization/run.sh "$(WARREN)"

.PHONY: authorization-recording
authorization-recording: ## Record RabbitMQ 4.2's results for that test (about 8 minutes; needs micromamba)
	@deploy/prerequisites.sh python
	tests/authorization/run.sh --record

.PHONY: authentication
authentication: build ## Test the LDAP and HTTP authentication backends, and compare them with a recording of RabbitMQ 4.2
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh ldap
	tests/authentication/run.sh "$(WARREN)"

.PHONY: ctl
ctl: build ## Test rabbitmqctl and its siblings, and compare them with the recordings of RabbitMQ's
	@deploy/prerequisites.sh python
	tests/ctl/run.sh "$(WARREN)"

.PHONY: ctl-tools
ctl-tools: build ## Run Ansible's RabbitMQ modules and Nagios's RabbitMQ checks (installs both)
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh ctl-tools
	tests/ctl/run.sh "$(WARREN)" --pattern tools.py

.PHONY: ctl-recording
ctl-recording: ## Record the commands of RabbitMQ 4.2 and 3.10 again (about 10 minutes; needs micromamba)
	@deploy/prerequisites.sh python
	tests/ctl/run.sh --record 4.2
	tests/ctl/run.sh --record 3.10

.PHONY: stream
stream: build ## Test the stream protocol with rstream, and compare it with the recording of RabbitMQ 4.2
	@deploy/prerequisites.sh python
	tests/stream/run.sh "$(WARREN)"

.PHONY: stream-java
stream-java: build ## Test RabbitMQ's Java stream client while a leader is killed
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh java
	tests/stream/run.sh "$(WARREN)" java

.PHONY: stream-recording
stream-recording: ## Record the stream protocol of RabbitMQ 4.2 again (needs micromamba)
	@deploy/prerequisites.sh python
	tests/stream/record.sh

.PHONY: jms
jms: build ## Test Qpid JMS against the recording of Artemis, and under Spring while nodes are killed
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh java
	tests/jms/run.sh "$(WARREN)" cases
	tests/jms/run.sh "$(WARREN)" spring

.PHONY: jms-recording
jms-recording: ## Record the results of the JMS cases on Artemis again
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh java
	tests/jms/run.sh - record

.PHONY: versus-stream
versus-stream: build ## Benchmark the stream protocol of Warren and RabbitMQ 4.2 (needs micromamba)
	@deploy/prerequisites.sh python
	tests/stream/versus.sh "$(WARREN)"

.PHONY: amqp10
amqp10: build ## Test AMQP 1.0 with Qpid Proton, and compare it with the recording of RabbitMQ 4.2
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh proton
	tests/amqp10/run.sh "$(WARREN)"

.PHONY: amqp10-clients
amqp10-clients: build ## Test Proton, rhea, go-amqp and RabbitMQ's AMQP 1.0 Java client while a leader is killed
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh proton
	@deploy/prerequisites.sh kafka
	tests/amqp10/run.sh "$(WARREN)" clients

.PHONY: amqp10-recording
amqp10-recording: ## Record AMQP 1.0 of RabbitMQ 4.2 again (needs micromamba)
	@deploy/prerequisites.sh python
	tests/amqp10/record.sh

.PHONY: mqtt
mqtt: build ## Test MQTT against the normative statements of 3.1.1 and 5, and with Paho while a node is killed
	@deploy/prerequisites.sh python
	tests/mqtt/run.sh "$(WARREN)"

.PHONY: mqtt-clients
mqtt-clients: build ## Test MQTT.js in a browser, HiveMQ's client and Mosquitto's tools, and check the MQTT cases against Mosquitto
	@for what in python java page mqtt; do deploy/prerequisites.sh $$what; done
	tests/mqtt/run.sh "$(WARREN)" conformance.py --mosquitto
	tests/mqtt/run.sh "$(WARREN)" -m unittest --verbose clients

.PHONY: mqtt-drill
mqtt-drill: build ## Check MQTT's guarantees while nodes are killed, frozen and partitioned (OPTIONS="--faults 30 --seed 2")
	@deploy/prerequisites.sh python
	tests/mqtt/run.sh "$(WARREN)" drill.py $(OPTIONS)

.PHONY: stomp
stomp: build ## Test STOMP with stomp.py, and compare it with the recording of RabbitMQ 4.2
	@deploy/prerequisites.sh python
	tests/stomp/run.sh "$(WARREN)"

.PHONY: stomp-clients
stomp-clients: build ## Test stomp.js in a browser and Spring's STOMP relay while a leader is killed
	@for what in python java page; do deploy/prerequisites.sh $$what; done
	tests/stomp/run.sh "$(WARREN)" clients

.PHONY: stomp-recording
stomp-recording: ## Record the STOMP plugins of RabbitMQ 4.2 again (needs micromamba)
	@deploy/prerequisites.sh python
	tests/stomp/record.sh

.PHONY: conversions
conversions: build ## Publish with each protocol, consume with each, and compare with docs/conversions.md
	@for what in python proton; do deploy/prerequisites.sh $$what; done
	tests/conversions/run.sh "$(WARREN)"

.PHONY: modes
modes: build ## Test every feature in every mode, every change of mode, and links under faults
	@for what in python proton; do deploy/prerequisites.sh $$what; done
	tests/modes/run.sh "$(WARREN)"

.PHONY: clients
clients: build ## Test third-party clients: Python, Rust, Node, Go, Java, PHP, Ruby, Celery, amqp-tools
	@deploy/prerequisites.sh clients
	tests/clients/run.sh "$(WARREN)"

.PHONY: kafka
kafka: build ## Test Kafka's protocol with confluent-kafka, and compare its errors with a recording of Kafka 4.1
	@deploy/prerequisites.sh python
	tests/kafka/run.sh "$(WARREN)"

.PHONY: kafka-clients
kafka-clients: build ## Test Kafka's Java client and console tools, Spring Kafka, kcat, kafkajs and franz-go
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh kafka
	tests/kafka/run.sh "$(WARREN)" -m unittest --verbose third_party

.PHONY: kafka-exactly-once
kafka-exactly-once: build ## Test Kafka Streams, the Java client's transactions, and Kafka's tools for groups
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh kafka
	tests/kafka/run.sh "$(WARREN)" -m unittest --verbose exactly_once

.PHONY: kafka-drill
kafka-drill: build ## Check the history of Kafka clients under kills, freezes and partitions (OPTIONS="--faults 30 --seed 2")
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh drills
	tests/kafka/run.sh "$(WARREN)" drill.py $(OPTIONS)

.PHONY: versus-kafka
versus-kafka: build ## Compare speed and memory with Kafka 4.1, using its performance tools (OPTIONS="--partitions 6")
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh kafka
	tests/kafka/run.sh "$(WARREN)" versus.py $(OPTIONS)

.PHONY: page
page: build ## Lint the management page and test it in a browser (PICTURES=screenshot directory)
	@deploy/prerequisites.sh page
	$(if $(PICTURES),PICTURES="$(abspath $(PICTURES))") tests/page/run.sh "$(WARREN)"

.PHONY: packages
packages: build ## Install, upgrade and remove the Debian packages on bare Debian systems
	@deploy/prerequisites.sh deb
	@deploy/prerequisites.sh packages
	tests/packages/run.sh "$(WARREN)"

.PHONY: drop-in
drop-in: build ## Build both images without a container engine, and run setups written for RabbitMQ's image
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh packages
	tests/drop-in/run.sh "$(WARREN)"

.PHONY: manifests
manifests: build ## Check the Helm chart, manifests and Compose files with their own tools, and run the chart (needs micromamba)
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh packages
	tests/drop-in/manifests.sh "$(WARREN)"

.PHONY: alerts
alerts: ## Test the Prometheus alert rules with promtool
	tests/alerts/run.sh

.PHONY: test-programs
test-programs: prerequisites
	$(CARGO) build $(WORKSPACE) --bin warren-delivery-drill --example shop

.PHONY: spring
spring: build test-programs ## Test the Spring starter and Spring AMQP with Spring Boot 3 and 4
	@deploy/prerequisites.sh java
	client/spring/test.sh "$(WARREN)" "$(DEBUG)/examples/shop" $(if $(SOAK),--soak)

.PHONY: drill
drill: build ## Run a selection of failure drills
	@deploy/prerequisites.sh drills
	tests/drill.sh "$(WARREN)"

.PHONY: chaos
chaos: build ## Run one seed of the chaos drill, and the schedules in tests/chaos
	@deploy/prerequisites.sh drills
	tests/chaos/run.sh "$(WARREN)"

.PHONY: delivery
delivery: build test-programs ## Check that each committed row has one effect while processes are killed (TIME=10s, SEED=1)
	@deploy/prerequisites.sh delivery
	"$(DEBUG)/warren-delivery-drill" drill --warren "$(WARREN)" --seed $(SEED) --time $(TIME) --cut-commits
	"$(DEBUG)/warren-delivery-drill" drill --warren "$(WARREN)" --seed $(SEED) --time $(TIME) --cut-commits --database mariadb
	"$(DEBUG)/warren-delivery-drill" drill --warren "$(WARREN)" --seed $(SEED) --time 3s --database sqlite
	tests/delivery-drill/new-project.sh "$(WARREN)"

.PHONY: drills
drills: build ## Run all drills that this machine supports and plot them in drills.html (DRILLS=all)
	@deploy/prerequisites.sh drills
	"$(WARREN)" drill $(DRILLS) --html drills.html

.PHONY: many-queues
many-queues: build ## Measure the failover of many queues (QUEUES=2000)
	@deploy/prerequisites.sh python
	WARREN="$(WARREN)" "$$(tests/pika/python.sh)" tests/pika/many_queues.py --queues $(QUEUES)

.PHONY: footprint
footprint: QUEUES = 100000
footprint: build ## Measure memory, failover and restart with many idle queues and connections (QUEUES=100000)
	@deploy/prerequisites.sh python
	WARREN="$(WARREN)" "$$(tests/pika/python.sh)" tests/pika/footprint.py --queues $(QUEUES)

.PHONY: growth
growth: build ## Compare workload costs at 1x and 10x size (CASES="held priority", BESIDE=another binary)
	@deploy/prerequisites.sh python
	WARREN="$(WARREN)" "$$(tests/pika/python.sh)" tests/pika/growth.py $(CASES) $(if $(BESIDE),--beside "$(BESIDE)")

.PHONY: bench
bench: build ## Measure the throughput and latency of a local cluster
	tests/bench.sh "$(WARREN)"

.PHONY: bench-mqtt-matching
bench-mqtt-matching: prerequisites ## Measure MQTT topic matching at 1,000, 100,000 and a million subscriptions
	$(CARGO) test --release --locked --package warren-mqtt --lib -- topic::scale --ignored --nocapture

.PHONY: bench-scale-out
bench-scale-out: build ## Benchmark message groups against a plain queue, and a partitioned queue on 3, 6 and 9 nodes
	@deploy/prerequisites.sh python
	WARREN="$(WARREN)" "$$(tests/pika/python.sh)" tests/pika/scale_out.py groups partitions

.PHONY: bench-neighbours
bench-neighbours: build ## Measure a tenant's confirm latency beside another's expensive patterns (CASES="alone flood", OPTIONS="--nodes 3")
	@deploy/prerequisites.sh python
	tests/kafka/run.sh "$(WARREN)" neighbours.py $(CASES) $(OPTIONS)

.PHONY: drills-versus
drills-versus: build ## Compare failovers of Warren and RabbitMQ (installs rabbitmq-server)
	@deploy/prerequisites.sh python
	tests/versus/failover.sh "$(WARREN)"

.PHONY: shovel-artemis
shovel-artemis: build ## Test AMQP 1.0 shovels from and to ActiveMQ Artemis while their node is killed
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh java
	tests/amqp10/run.sh "$(WARREN)" artemis

.PHONY: versus-shovel
versus-shovel: build ## Benchmark the shovels of Warren and RabbitMQ against a plain client (installs rabbitmq-server)
	@deploy/prerequisites.sh python
	tests/versus/shovel.sh "$(WARREN)"

.PHONY: versus-protocols
versus-protocols: build ## Benchmark AMQP 0-9-1, AMQP 1.0 and STOMP beside RabbitMQ 4.2 and Artemis (needs micromamba; OPTIONS="--rounds 1")
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh java
	tests/versus/protocols.sh "$(WARREN)" $(OPTIONS)

.PHONY: versus-mqtt
versus-mqtt: build ## Benchmark MQTT beside RabbitMQ 4.2 and Mosquitto (needs micromamba; OPTIONS="--scenario idle --broker warren")
	@deploy/prerequisites.sh python
	@deploy/prerequisites.sh mqtt
	tests/versus/mqtt.sh "$(WARREN)" $(OPTIONS)

.PHONY: versus
versus: build ## Compare speed and failover with RabbitMQ 3.10 (installs it), and 4.2 if installed (RABBITMQ=4.2 installs it)
	@deploy/prerequisites.sh python
	tests/versus/run.sh "$(WARREN)" $(if $(BESIDE),--beside "$(BESIDE)")
	tests/versus/failover.sh "$(WARREN)" kill
