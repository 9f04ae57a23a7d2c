# `make up` brings a cluster up, `make test` runs every test. The other targets are parts of these two.

CARGO_TARGET := target/$(shell rustc -vV | sed -n 's/^host: //p')/release
KAYAK        := $(CARGO_TARGET)/kayak
CARGO_TEST   := cargo test --release --workspace --locked
STARTED      := $(shell date +%s)
# Flags of `kayak up`: `make up UP_FLAGS="--config cluster.yaml"`.
UP_FLAGS     ?=

# How often `make bench` creates each cluster, and more flags for it.
BENCH_RUNS   ?= 5
BENCH_FLAGS  ?=
# What `make soak` runs, one after another. Each part takes at most 45 minutes, `vm` 75.
PART         ?= simulator rounds alone one-node own-cluster machines six-nodes six-node-changes applications drills six-node-drills backup upgrades vm arm64 policies conformance
SOAK_ROUNDS  ?= 20
SOAK_FLAGS   ?=
# Runs tests, and records the result under the name of the part.
SOAK_TESTS    = KAYAK_SOAK=1 $(CARGO_TARGET)/kayak-bench soak --kayak $(KAYAK) --rounds 0 --part $(@:soak-%=%) $(SOAK_FLAGS) \
	-- $(CARGO_TEST)
# How often `make soak` injects each fault.
DRILL_ROUNDS ?= 4
FUZZ_SECONDS ?= 60
# Where a release is published (docs/releasing.md). The defaults are for a trial on this machine.
BUNDLE_REPOSITORY ?= localhost:5000/kayak/bundle
RELEASE_URL       ?= file://$(CURDIR)/dist
RELEASE_PROFILE   ?= dist
# Only these add-ons, separated by commas, instead of all.
RELEASE_ADD_ONS   ?=
# Debian's packages that build for arm64.
CROSS_RUST = cargo-web,rustc-web,libstd-rust-web-dev:arm64,coreutils,dash
CROSS_C    = gcc,libc6-dev,gcc-aarch64-linux-gnu,libc6-dev-arm64-cross,libseccomp-dev:arm64

.PHONY: up down test check unit go-test e2e bench bench-fleets soak fuzz build bundle arm64 release deps deps-up deps-test deps-check deps-release \
	$(addprefix soak-,settings $(PART))

up: deps-up build bundle ## Bring a cluster up on this machine
	$(KAYAK) up $(UP_FLAGS)

down: ## Remove it
	$(KAYAK) down --yes

test: check unit go-test e2e ## Every test, the cheapest first
	@echo "\`make test\` took $$(date -u -d @$$(($$(date +%s) - $(STARTED))) +%T)"

check: deps-check ## Formatting, lints, licences
	cargo fmt --check
	cargo clippy --release --workspace --all-targets --locked -- -D warnings
	cargo deny --log-level error check bans licenses sources

# Always the whole workspace: with fewer crates, dependencies have fewer features and are compiled again.
unit: deps-test target/docker-registry target/nss-modules ## Tests without clusters: all but e2e
	$(CARGO_TEST) --lib --bins --test '[!e]*'

# The flags of the bundle's build (crates/kayak-bundle/src/build/unit.rs), so that both share Go's build cache.
go-test: GO = cd components/skipper && CGO_ENABLED=0 GOFLAGS=-mod=readonly GOGC=400 GOMEMLIMIT=1500MiB GOTOOLCHAIN=local GOWORK=off go
go-test: FLAGS = -trimpath -buildvcs=false -gcflags=all=-dwarf=false -tags=netgo,osusergo
go-test: ## Tests of the ingress controller
	$(GO) vet $(FLAGS) .
	$(GO) test $(FLAGS) -ldflags='-s -w' -vet=off -timeout=2m .

e2e: deps-test target/nft-bookworm target/nft-trixie target/ufw ## Tests with real etcd, nodes and clusters, as root
	$(CARGO_TEST) --no-run
	$(KAYAK) bundle build
	$(CARGO_TEST) --lib -- --ignored --test-threads=3 etcd::real
	$(CARGO_TEST) --test local_driver -- --ignored
	$(CARGO_TEST) --test e2e

bench: MEASURE = compare ## Compare with kubeadm; writes to bench/results
bench-fleets: MEASURE = fleets ## The same with several nodes
bench bench-fleets: deps-test bundle
	cargo build --profile dist --locked -p kayak
	$(CARGO_TARGET)/kayak-bench $(MEASURE) --kayak $(dir $(CARGO_TARGET))dist/kayak --runs $(BENCH_RUNS) $(BENCH_FLAGS)

soak: $(addprefix soak-,$(PART)) ## Long tests; `PART=six-nodes` runs one part

soak-simulator: build ## Interrupt simulated runs at every point
	KAYAK_SIMULATOR_SEEDS=0-199 $(SOAK_TESTS) --test simulator

soak-settings: deps-test bundle ## Only the scenarios that change settings
	$(SOAK_TESTS) --test e2e -- settings::

soak-rounds: deps-test bundle ## Create and remove clusters, and kill kayak in between
	$(CARGO_TARGET)/kayak-bench soak --kayak $(KAYAK) --rounds $(SOAK_ROUNDS) $(SOAK_FLAGS)

soak-alone soak-one-node soak-own-cluster soak-machines soak-six-nodes soak-six-node-changes soak-applications soak-backup soak-upgrades soak-vm soak-arm64 soak-policies soak-conformance: soak-%: deps-test bundle target/nft-bookworm target/nft-trixie ## All scenarios of a stage, some for longer
	$(SOAK_TESTS) --test e2e -- '[$*]'

soak-own-cluster: target/docker-registry target/ufw
soak-vm: target/docker-registry target/vm
soak-arm64: arm64 target/vm-arm64

soak-drills: bundle ## Every fault of `kayak drill` on one node
	$(CARGO_TARGET)/kayak-bench drills --kayak $(KAYAK) --rounds $(DRILL_ROUNDS)

soak-six-node-drills: bundle ## Every fault of `kayak drill` on six nodes
	$(CARGO_TARGET)/kayak-bench drills --kayak $(KAYAK) --rounds $(DRILL_ROUNDS) --controllers 3 --workers 3

fuzz: deps ## Random input for all parsers; inputs that panic are kept in fuzz/artifacts
	@command -v cargo-fuzz >/dev/null || cargo install --locked cargo-fuzz --version 0.13.2
	cargo fuzz run --sanitizer none decode -- -max_total_time=$(FUZZ_SECONDS)

# `--examples`, of which there are none, selects the features of `cargo test`: dependencies are then compiled once for both.
build: deps ## The kayak binary
	cargo build --release --locked --bins --examples

bundle: build ## All images of a cluster
	$(KAYAK) bundle build

arm64: build target/cross-arm64 ## On amd64: binary and bundle for arm64, in target/arm64
	scripts/install-deps gcc-aarch64-linux-gnu libc6-dev-arm64-cross
	scripts/build-arm64 $(KAYAK) target/cross-arm64 target/arm64

release: deps-release build ## The files of a release, in dist/
	$(KAYAK) bundle build $(if $(RELEASE_ADD_ONS),--add-ons $(RELEASE_ADD_ONS),--all-add-ons)
	CARGO_TARGET=$(CARGO_TARGET) RELEASE_PROFILE=$(RELEASE_PROFILE) RELEASE_URL=$(RELEASE_URL) \
		BUNDLE_REPOSITORY=$(BUNDLE_REPOSITORY) scripts/release

target/docker-registry: | deps
	scripts/unpack-program docker-registry docker-registry $@

target/ufw: | deps
	mkdir -p target && scripts/unpack-program ufw / $@

target/nft-%: | deps
	scripts/unpack-packages $* nftables $@

target/vm: scripts/build-vm | deps
	scripts/install-deps qemu-system-x86
	scripts/build-vm $@

target/vm-arm64: scripts/build-vm-arm64 | deps
	scripts/install-deps qemu-system-arm qemu-user-static kmod xz-utils
	scripts/build-vm-arm64 $@

target/cross-arm64: | deps
	scripts/unpack-packages trixie $(CROSS_RUST),$(CROSS_C) $@ amd64,arm64

# Installing them would change the machine's nsswitch.conf.
target/nss-modules: | deps
	scripts/unpack-packages bookworm libnss-mdns,libnss-myhostname,libnss-resolve $@

deps: ## Check what the build needs, and install missing packages with apt
	scripts/install-deps

deps-up:
	scripts/install-deps --root

deps-test:
	scripts/install-deps --test

deps-check: deps-test
	@command -v cargo-deny >/dev/null || cargo install --locked cargo-deny --version 0.20.2

deps-release: deps
	@command -v syft >/dev/null || { echo 'error: the SBOM needs `syft`: https://github.com/anchore/syft' >&2; exit 1; }
	scripts/install-deps jq
