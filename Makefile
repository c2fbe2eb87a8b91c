# Everything a developer or CI runs. `make help` lists the targets.

.PHONY: help help-all run debug build test test-all check sim verify fix bench book package tools clean
CARGO ?= cargo
export CARGO
comma := ,
# Any integration test of the root package also builds target/debug/rusd.
cargo_test = $(CARGO) test --workspace --no-fail-fast
# The test binaries of `make test`. scripts/suites.sh finds all others by their paths.
quick_tests = quick tidy store testscripts handshakes go_samples
# Tests mostly wait for servers, so one thread more than cores is faster.
RUST_TEST_THREADS ?= $(shell expr $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) + 1)
export RUST_TEST_THREADS

help help-all:
	@sed -nE 's/^([a-z-]+):[^#]* ## /\1	/p' $(MAKEFILE_LIST) | expand -t 10

run: debug ## start one member on http://localhost:2379, until Ctrl-C
	target/debug/rusd

debug: ## an unoptimized binary, target/debug/rusd, which the tests reuse
	$(CARGO) build --bin rusd

build: ## the release binary, target/release/rusd; QUICK=1 runs slower, but rebuilds much faster
	$(CARGO) build --release -p rusd --bin rusd $(if $(QUICK),--config .cargo/quick.toml)

test: ## every service, failover and the store; needs only Rust and a C compiler
	$(cargo_test) $(quick_tests:%=--test %) -- --skip ::slow_

test-all: test ## all Rust tests, on the debug binary; lists those that lack root or a tool
	RUSD_BIN=$(or $(RUSD_BIN),target/debug/rusd) JOBS=1 MAY_SKIP=1 scripts/check.sh rust

check: ## decide whether this commit may be released; ONLY=k8s,sim selects suites, and ONLY=list lists them
	@scripts/check.sh $(subst $(comma), ,$(ONLY))

sim: ## simulated clusters under faults, for MINUTES=10 or a number of SEEDS; SEED alone prints its timeline
	SIM_FORMER=$$(OPTIMIZED=$(if $(DEBUG),,1) scripts/last-release.sh) SIM_FOCUS=$(FOCUS) SIM_SEEDS=$(SEEDS) SIM_MINUTES=$(or $(MINUTES),$(if $(SEED)$(SEEDS),,10)) SIM_REPLAY=$(REPLAY) $(cargo_test) --profile $(if $(DEBUG),test,sim) --test sim

verify: ## formatting, lints for Rust, shell, Python and Go, rustdoc, workflows
	scripts/lint-scripts.sh
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --features micro-benchmarks -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps
	tools/build.sh actionlint && tools/bin/actionlint

fix: ## format, and apply what clippy can fix
	$(CARGO) fmt --all
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged

bench: ## measure etcd and rusd side by side; ONLY=k8s,put selects workloads, and MODE=help lists the modes
	@scripts/bench.sh $(MODE)

book: ## the manual as target/book/index.html, with its links checked; needs Python
	scripts/diagrams.sh --check
	scripts/book.py target/book

ARCH ?= amd64 arm64
package: ## dist/: archives, Debian packages, images and a chart for ARCH="amd64 arm64"; up to an hour for each
	scripts/package-build.sh $(ARCH)
	scripts/package.sh $(ARCH)
	$(if $(filter amd64,$(ARCH)),scripts/package-build.sh --check-size)

tools: ## the real etcd tools, built into tools/bin, MinIO, Azurite and etcd3gw
	tools/build.sh etcdctl etcd etcdutl bbolt grpcurl gorules
	-tools/minio.sh
	-tools/azurite.sh
	-tools/etcd3gw.sh

clean: ## remove build output
	$(CARGO) clean
	rm -rf tools/bin dist
