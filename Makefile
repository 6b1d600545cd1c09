# `make` lists the main targets. Every suite in tests/suites/table.py is a target too; `make suites` lists those.
# The binary is built with the release profile, and everything else with the development profile:
# see docs/decisions/0001-build-profiles.md.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

# Outside the tree, so that a fresh clone reuses earlier builds.
export CARGO_TARGET_DIR ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/warren/target
# WARREN in the environment is ignored, so that a forgotten variable cannot replace the build.
GIVEN_WARREN := $(if $(findstring command line,$(origin WARREN)),$(WARREN))
override WARREN := $(if $(GIVEN_WARREN),$(shell realpath -ms -- "$(GIVEN_WARREN)"),$(CARGO_TARGET_DIR)/release/warren)
RUN = deploy/prerequisites.sh runner && WARREN="$(WARREN)" python3 -m tests.suites.run

DATA ?= data/cluster
NODES ?= 3
DEB ?= $(CARGO_TARGET_DIR)/debian

.PHONY: help cluster build prerequisites deb test suites

help: ## List the main targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-9s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo "With WARREN=path, a target uses that binary instead of building one."

cluster: build ## Run three local nodes until Ctrl-C (DATA=data/cluster, NODES=3)
	@exec "$(WARREN)" cluster up --data "$(DATA)" --nodes $(NODES) --all-protocols --policy deploy/policy.toml

build: $(if $(GIVEN_WARREN),,prerequisites) ## Build the warren binary
ifeq ($(GIVEN_WARREN),)
	deploy/cargo.sh build --release --locked --package warren
else
	@[[ -f "$(WARREN)" && -x "$(WARREN)" ]] || { echo "WARREN=$(WARREN) is not an executable file" >&2; exit 2; }
endif

prerequisites:
	@deploy/prerequisites.sh build

deb: build ## Build the Debian packages (VERSION=0.4.0-1, DEB=output directory)
	@deploy/prerequisites.sh deb
	deploy/debian/build.sh "$(WARREN)" "$(DEB)" $(VERSION)

test: ## Run everything that CI runs, or a part (SUITE="kafka mqtt", FILTER=text, OPTIONS=arguments, JOBS=4, DRY_RUN=1)
	@$(RUN) $(or $(SUITE),test)

suites: ## List the suites, each of which is also a target
	@$(RUN) --list

soak: ## Run the long tests
check: ## Run the pre-commit checks: formatting, lints, links and unit tests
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

LISTED_SUITES := soak check lint rust simulate fuzz drills upgrade docs manual bench versus
.PHONY: $(LISTED_SUITES)
$(LISTED_SUITES):
	@$(RUN) $@

.DEFAULT:
	@$(RUN) $@
