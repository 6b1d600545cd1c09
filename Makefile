# `make` lists the main targets. Every suite in tests/suites/table.py is a target too; `make suites` lists those.
# docs/internals/decisions/0001-build-profiles.md describes the profiles.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

# Outside the tree, so that a fresh clone reuses earlier builds.
export CARGO_TARGET_DIR ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/warren/target
# WARREN in the environment is ignored, so that a forgotten variable cannot replace the build.
GIVEN_WARREN := $(if $(findstring command line,$(origin WARREN)),$(WARREN))
# $(call binary,PROFILE)
binary = $(if $(GIVEN_WARREN),$(shell realpath -ms -- "$(GIVEN_WARREN)"),$(CARGO_TARGET_DIR)/$(1)/warren)
override WARREN := $(call binary,quick)
DIST_WARREN := $(call binary,dist)
RUN = deploy/prerequisites.sh runner && WARREN="$(WARREN)" DIST_WARREN="$(DIST_WARREN)" python3 -m tests.suites.run

DATA ?= data/cluster
NODES ?= 3
# The sample policy needs two nodes.
POLICY = $(if $(filter 1,$(NODES)),,--policy deploy/policy.toml)
DEB ?= $(CARGO_TARGET_DIR)/debian
DIST ?= $(CARGO_TARGET_DIR)/distribution

.PHONY: help cluster build dist-build prerequisites prepare-release deb dist images test test-all suites

help: ## List the main targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-9s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo "With WARREN=path, a target uses that binary instead of building one."

cluster: build ## Run three local nodes until Ctrl-C (DATA=data/cluster, NODES=3)
	@exec "$(WARREN)" cluster up --data "$(DATA)" --nodes $(NODES) --all-protocols $(POLICY)

ifeq ($(GIVEN_WARREN),)
# Users of earlier releases have the directory `release` in their PATH.
build: prerequisites ## Build the warren binary quickly, optimizing only the path of a message
	deploy/build.sh --bin warren
	@mkdir -p "$(CARGO_TARGET_DIR)/release"
	@ln -sf ../quick/warren "$(CARGO_TARGET_DIR)/release/warren"

# With PGO=1, the `dist` binary is compiled twice, for profile-guided optimization.
PGO ?= $(if $(filter dist,$(MAKECMDGOALS)),1)
dist-build: prerequisites $(if $(filter dist,$(MAKECMDGOALS)),prepare-release)
	@[[ "$(PGO)" == 1 || -z "$(PGO_PROFILE)" ]] || { echo "PGO_PROFILE needs PGO=1" >&2; exit 2; }
	$(if $(filter 1,$(PGO)),deploy/pgo/build.sh,deploy/cargo.sh build --profile dist --locked --package warren)
	@[[ "$(PGO)" == 1 ]] || rm -f "$(DIST_WARREN).profdata"
	deploy/cargo.sh build --profile dist --locked --package warren-relay
	@deploy/release/check_paths.sh "$(DIST_WARREN)" "$(DIST_WARREN)-relay"
else
build dist-build:
	@[[ -f "$(WARREN)" && -x "$(WARREN)" ]] || { echo "WARREN=$(WARREN) is not an executable file" >&2; exit 2; }
endif

prerequisites:
	@deploy/prerequisites.sh build

prepare-release: prerequisites
	@deploy/release/prepare.sh

deb: dist-build ## Build the Debian packages (VERSION=0.6.0-1, DEB=output directory)
	@deploy/prerequisites.sh deb
	deploy/debian/build.sh "$(DIST_WARREN)" "$(DEB)" $(VERSION)

dist: dist-build ## Build the packages, the archive and the other files of a release (VERSION=0.6.0-1, DIST=output directory, PGO=0, SIGNING_KEY=id)
	@deploy/prerequisites.sh deb
	deploy/dist.sh "$(DIST_WARREN)" "$(DIST)" $(VERSION)

images: ## Build both container images from a package, an archive or a binary (FROM=file, TAG=latest, ENGINE=podman)
images: $(if $(FROM),,build)
	@deploy/container/build.sh "$(or $(FROM),$(WARREN))" $(TAG)

test: ## Run the main tests, or some suites (SUITE="kafka mqtt", FILTER=text, OPTIONS=arguments, JOBS=4, DRY_RUN=1)
	@$(RUN) $(or $(SUITE),test)

test-all: ## Test every feature, and run the lints (EXCEPT=suites to leave out)
	@$(RUN) $@

suites: ## List the suites, each of which is also a target
	@$(RUN) --list

soak: ## Run the long tests
slice: ## Run the part of the long tests that CI runs for this commit (SLICE=number)
check: ## Run the pre-commit checks: formatting, lints and links
lint: ## Run clippy and ruff
rust: ## Run the Rust tests: unit tests, doctests, simulations and clusters of processes
simulate: ## Simulate clusters with injected faults (SEEDS=2000, or MINUTES=10)
fuzz: ## Fuzz the parsers of client input (TIME=4s per target)
drills: ## Run the failure drills and plot them in drills.html (DRILLS=all)
upgrade: ## Test a rolling upgrade and a rollback (FROM=release or commit, or BEFORE=path of a binary)
docs: ## Build the API documentation
manual: ## Check the documentation's links, and run its examples
bench: ## Measure the throughput and latency of a local cluster
versus: ## Compare speed and failover with RabbitMQ

LISTED_SUITES := soak slice check lint rust simulate fuzz drills upgrade docs manual bench versus
# .DEFAULT does not apply to the name of a directory, so `make tests` would succeed without testing.
RUNNER_TARGETS := $(sort $(LISTED_SUITES) broker client deploy membership proto replication security tests tools)
.PHONY: $(RUNNER_TARGETS)
$(RUNNER_TARGETS):
	@$(RUN) $@

.DEFAULT:
	@$(RUN) $@
