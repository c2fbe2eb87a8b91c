# Everything a developer or CI runs. `make help` lists the main targets.

.PHONY: help build build-quick test verify fix tools single-node multi-node fault fault-stories crash-sweep clean
MINUTES ?= 10
ROUNDS ?= 3
ONLY ?=
PART ?=
CARGO ?= cargo
comma := ,
# Where tests write what they had to skip.
skipped = $(CURDIR)/target/skipped.txt
# Always the whole workspace: with `-p` or `cargo build` the dependencies get other features, and
# everything is compiled again. Any integration test also builds target/debug/rusd.
cargo_test = $(CARGO) test --workspace --no-fail-fast
debug_build = $(cargo_test) --test tidy --no-run
# The test binaries of `make test`. All others are found by their paths, so none can be forgotten.
quick_tests = quick tidy store testscripts handshakes go_samples
test_roots = $(wildcard $(foreach dir,tests */tests crates/*/tests,$(dir)/*.rs $(dir)/*/main.rs))
other_tests = $(filter-out $(quick_tests),$(basename $(notdir $(test_roots:/main.rs=))))
# Tests mostly wait for servers, so one thread more than cores is faster.
RUST_TEST_THREADS ?= $(shell expr $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) + 1)
export RUST_TEST_THREADS

# `##` describes a main target, and `#` any other.
list_targets = sed -nE 's/^([a-z0-9-]+):[^\#]* \#{$(1)} /\1	/p' $(MAKEFILE_LIST) | expand -t 18

.PHONY: help-all debug run
help: ## list the main targets; help-all adds the rest
	@$(call list_targets,2)

help-all: help
	@echo; $(call list_targets,1)

debug: ## an unoptimized binary, target/debug/rusd, which the tests reuse
	$(debug_build)

run: debug ## start one member of that binary on http://localhost:2379, until Ctrl-C
	target/debug/rusd

build: ## the release binary, target/release/rusd
	$(CARGO) build --release --bin rusd

build-quick: # the same, slightly slower at run time, but much faster to rebuild
	$(CARGO) build --release --bin rusd --config .cargo/quick.toml

test: ## tier 1: every service, failover and the store; needs only Rust and a C compiler
	$(cargo_test) $(quick_tests:%=--test %) -- --skip ::slow_

.PHONY: test-all test-rest unit
test-all: test ## tier 2: also the tests that need etcd, root or time; lists those that it skips
	$(MAKE) test-rest

test-rest: tools # only what test-all adds to test
	@mkdir -p target && rm -f $(skipped)
	export RUSD_SKIPPED=$(skipped); code=0; \
		$(cargo_test) --lib --bins $(other_tests:%=--test %) || code=$$?; \
		$(cargo_test) $(quick_tests:%=--test %) ::slow_ || code=$$?; \
		$(cargo_test) --doc || code=$$?; \
		scripts/skipped.sh $(skipped) && exit $$code

unit: ## the unit tests of test-all that need no tools; ONLY=lease selects by name
	$(cargo_test) --lib --bins -- --skip against_go $(ONLY)

.PHONY: release-check
release-check: ## tier 3: every long suite in turn, with one table of results; resumes, and needs root; BUDGET=120 minutes, ONLY=k8s,upgrade selects
	scripts/release-check.sh $(subst $(comma), ,$(ONLY))

fault-stories: # one scenario for each kind of fault on real processes: about three minutes
	$(cargo_test) --test faults fault:: -- --include-ignored

verify: ## formatting, lints for Rust, shell, Python and Go, rustdoc, workflows
	scripts/lint-scripts.sh
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --features micro-benchmarks -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps
	@if ls .github/workflows/*.yml >/dev/null 2>&1; then tools/build.sh actionlint && tools/bin/actionlint; fi

.PHONY: book diagrams
book: ## the manual as target/book/index.html, with its links checked; needs Python
	scripts/diagrams.sh --check
	scripts/book.py target/book

diagrams: # render the changed diagrams in docs/diagrams; needs Graphviz
	scripts/diagrams.sh

.PHONY: check-macos deny outside-crate
check-macos: # type-check for macOS, on Linux
	scripts/check-macos.sh

deny: # advisories, licenses and sources of the dependencies; needs cargo-deny
	$(CARGO) deny --locked check

outside-crate: # a crate outside the workspace embeds a cluster, through a git dependency
	scripts/outside-crate.sh

fix: ## format, and apply what clippy can fix
	$(CARGO) fmt --all
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged

tools: ## the real etcd tools, built into tools/bin, MinIO, Azurite and etcd3gw
	tools/build.sh etcdctl etcd etcdutl bbolt grpcurl gorules
	-tools/minio.sh
	-tools/azurite.sh
	-tools/etcd3gw.sh

single-node: # smoke test of a single member on the default ports
	tools/build.sh etcdctl
	scripts/single-node-test.sh

multi-node: # the validation plan T1..T14 on real processes
	tools/build.sh etcdctl grpcurl
	scripts/multi-node-test.sh

.PHONY: operations
operations: ## run the commands in docs/ on an aged cluster; SEED repeats a run; needs MinIO, and root or user namespaces
	scripts/operations-test.sh

.PHONY: ui
ui: ## lint the web UI and test it in a real browser; KEYS sets the store size
	scripts/ui-test.sh

.PHONY: screenshot
screenshot: build # docs/ui.png from a real cluster after five minutes of load
	cd tests/ui && npm ci --no-audit --no-fund --loglevel=error
	RUSD_BIN=target/release/rusd node tests/ui/screenshot.js

.PHONY: alerts
alerts: # test docs/alerts.yml with promtool on real members' metrics; the first build takes minutes
	scripts/alerts-test.sh

.PHONY: k8s
k8s: ## a real Kubernetes apiserver on 1 and 3 members, which are killed under writes; the first build takes minutes
	scripts/k8s-test.sh

.PHONY: releases upgrade
releases: # the older builds of rusd and etcd that `make upgrade` runs; the first time takes minutes
	tools/build.sh etcdctl former-etcd former-etcdutl
	scripts/last-release.sh || [ $$? -eq 3 ]
	[ -n "$(LAST_ONLY)" ] || for commit in $$(sed -n 's/^const BEFORE_.*"\(.*\)";/\1/p' tests/beside_etcd/etcd_files/upgrade.rs); do \
		RELEASE=$$commit scripts/last-release.sh || [ $$? -eq 3 ] || exit; done

upgrade: releases ## rolling upgrade and rollback under load, and downgrade to the previous etcd; LAST_ONLY=1 omits older releases of rusd
	$(cargo_test) --test beside_etcd -- --ignored --nocapture etcd_files::upgrade:: $(if $(LAST_ONLY),--skip ::older_)

.PHONY: mixed
mixed: ## the canary and `rusd to-etcd` against etcd 3.5, 3.6 and 3.7; the full disk needs root
	tools/build.sh etcdctl etcdutl bbolt etcd former-etcd oldest-etcd
	$(cargo_test) --test beside_etcd -- --include-ignored mixed:: etcd_files::preflight etcd_files::tail

.PHONY: large-files
large-files: # etcd compacts the databases that rusd writes, and KEYS=1000000 go to rusd and back
	tools/build.sh etcdctl etcdutl bbolt etcd
	$(cargo_test) --test files --test beside_etcd -- --ignored compactions_at_every_edge a_million_keys

.PHONY: envelope envelope-corners
envelope: build ## etcd and rusd with slow networks, disks and CPUs, into docs/envelope.md; ONLY='rtt-*' prints some cells; needs root
	tools/build.sh etcd envelope
	tools/bin/envelope $(if $(ONLY),-only '$(ONLY)',-out docs/envelope.md) $(if $(SEED),-seed $(SEED)) $(if $(FAILOVERS),-failovers $(FAILOVERS))

envelope-corners: # four cells of that on a debug build, in about two minutes; skipped without root
	$(debug_build)
	tools/build.sh etcd envelope
	tools/bin/envelope -corners -rusd target/debug/rusd $(if $(SEED),-seed $(SEED))

.PHONY: model
model: # the models of membership and of repair, with EVENTS more faults than in `make test-all`
	MODEL_EVENTS=$(or $(EVENTS),1) $(cargo_test) --test model -- --nocapture
	MODEL_EVENTS=$(or $(EVENTS),1) $(cargo_test) --lib repair::model -- --nocapture

.PHONY: etcd-tests
etcd-tests: build ## etcd's own end-to-end tests, see docs/testing.md; ONLY=TestCtlV3 chooses by name
	scripts/etcd-tests.sh $(ONLY)

# Only documented items are added to this list. The hidden ones are frozen in src/released.rs.
released_api = tests/tidy/generated/released_api.rs
.PHONY: keep-store
keep-store: # after each release: save its store and continuous backup, which all later releases must open, in tests/beside_etcd/etcd_files/stores
	RUSD_BIN=$$(scripts/last-release.sh) $(cargo_test) --test beside_etcd -- --ignored --exact etcd_files::kept::keep_a_store
	scripts/released-api.py . | grep -E 'rusd::([A-Z]|pb::)' | grep -vxFf $(released_api) | cat $(released_api) - >target/released_api.rs
	mv target/released_api.rs $(released_api)

.PHONY: fuzz
fuzz: ## fuzz the client and peer APIs for MINUTES; SEED repeats a run
	FUZZ_SECONDS=$$(($(MINUTES) * 60)) $(cargo_test) --test member fuzz:: -- --nocapture --test-threads=8

.PHONY: fuzz-parsers
fuzz-parsers: # fuzz each parser that faces a network for MINUTES, guided by coverage; ONLY=json selects
	tools/build.sh gorules
	scripts/fuzz-parsers.sh $$(($(MINUTES) * 60)) $(ONLY)

fault: ## random faults for MINUTES, with a linearizability check; SEED repeats a run
	FAULT_MINUTES=$(MINUTES) $(cargo_test) --test faults -- --ignored --exact --nocapture mixture::a_long_mixture

.PHONY: repair-demo
repair-demo: ## flip a bit under a loaded cluster, and show its repair; ROUNDS=50 repeats it
	REPAIR_ROUNDS=$(ROUNDS) $(cargo_test) --test clusters -- --nocapture repair::flipped_bits

.PHONY: sim
# MINUTES has a default, which must not turn the replay of one seed into a batch.
sim_minutes = $(if $(SEED)$(SEEDS),$(if $(filter command line,$(origin MINUTES)),$(MINUTES)),$(MINUTES))
sim: ## simulated clusters under faults, for MINUTES or a number of SEEDS; SEED alone prints its timeline; REPLAY=1 runs each twice
	SIM_SEEDS=$(SEEDS) SIM_MINUTES=$(sim_minutes) SIM_REPLAY=$(REPLAY) $(cargo_test) --test sim

.PHONY: compare
compare: ## etcd and rusd with up to 300,000 keys for SECONDS, every response compared; SEED repeats a run, KEYS sets its size
	tools/build.sh etcd
	COMPARE_SECONDS=$(SECONDS) COMPARE_KEYS=$(KEYS) \
		$(cargo_test) --test beside_etcd -- --ignored --exact --nocapture conformance::at_size::scenarios_until_the_deadline

.PHONY: bench bench-publish bench-scale bench-quick bench-smoke bench-micro bench-list timeline small-machine
bench_tools = tools/build.sh etcd etcdctl etcdutl bench
bench_flags = $(if $(SEED),-seed $(SEED)) $(if $(PODS),-pods $(PODS)) $(if $(KEYS),-keys $(KEYS)) $(if $(LAUNCHER),-launcher "$(LAUNCHER)") $(if $(BEFORE),-before $(BEFORE))

bench: build ## etcd and rusd side by side, with targets: ONLY=k8s,put ROUNDS=3 PODS=10000 SEED=1; BEFORE=path adds an earlier rusd
	$(bench_tools)
	tools/bin/bench -rounds $(ROUNDS) -only "$(ONLY)" $(bench_flags)

# The packaged binary is not built here, because that takes up to half an hour. It has a profile beside it unless it was built without.
packaged = target/package/$(if $(filter aarch64 arm64,$(shell uname -m)),arm64,amd64)/rusd
published_build = $(or $(BUILD),$(if $(RUSD),,packaged$(if $(wildcard $(packaged).profdata),,-no-pgo)))
published_cargo = $(or $(CARGO_RUSD),$(if $(RUSD),,target/release/rusd))
bench-publish: $(if $(RUSD)$(CARGO_RUSD),,build) # measure the binary of scripts/package-build.sh, or RUSD=path with BUILD=packaged, packaged-no-pgo or cargo, and write docs/benchmarks.md and the README's figures; CARGO_RUSD=path is the cargo build beside it; ONLY= measures some rows again
	$(bench_tools)
	tools/bin/bench -publish -rusd $(or $(RUSD),$(packaged)) -build "$(published_build)" -cargo "$(published_cargo)" \
		-rounds $(ROUNDS) -only "$(ONLY)" $(bench_flags)

bench-scale: build # each operation with PODS=150000 may take 12 times as long as with a tenth; ONLY=keys,large,uncached,overload selects others, RUSD_ONLY=1 omits etcd, BUMP=1 starts beyond revision 2^32
	$(bench_tools)
	tools/bin/bench -rounds $(ROUNDS) -only "$(or $(ONLY),scale)" $(bench_flags) $(if $(RUSD_ONLY),-rusd-only) $(if $(BUMP),-bump-revision)

bench-quick: build # the main workloads with small values, in less than three minutes; BEFORE=path adds an earlier rusd
	$(bench_tools)
	tools/bin/bench -quick $(bench_flags)

bench-smoke: # smoke test of the benchmark on a debug build, and its unit tests; takes seconds
	$(debug_build)
	$(bench_tools)
	cd tools/bench && CGO_ENABLED=0 go test -trimpath -count=1 ./...
	tools/bin/bench -smoke -rusd target/debug/rusd

bench-micro: build # criterion micro-benches of the storage
	$(CARGO) bench --bench storage --features micro-benchmarks
	$(bench_tools)
	tools/bin/bench -micro target/criterion

timeline: build # latency breakdown of a single put; needs root and perf
	scripts/put-timeline.sh

small-machine: build # soak test for memory growth: the load of a small Kubernetes for an hour in 1 GB; needs root
	scripts/small-machine.sh

bench-list: # list the workloads that ONLY can select
	tools/build.sh bench
	tools/bin/bench -list

crash-sweep: # every crash point, flipped bit and corrupt sector of small stores: hours; PART=3/20 does a part
	RUSD_SWEEP=full RUSD_PART=$(PART) $(CARGO) test --release -p rusd-storage --test crash_sweep -- --nocapture --test-threads=1

.PHONY: package package-test
ARCH ?= amd64 arm64
package: ## dist/: archives, Debian packages, an image and a chart for ARCH="amd64 arm64"; builds static binaries, which takes up to half an hour for each
	scripts/package-build.sh $(ARCH)
	scripts/package.sh $(ARCH)
	$(if $(filter amd64,$(ARCH)),scripts/package-build.sh --check-size)

package-test: ## install and smoke-test the packages in dist/; PART=archive,deb,hosts,image,shell,kubeadm,chart
	tools/build.sh etcd grpcurl $(if $(filter chart,$(subst $(comma), ,$(or $(PART),chart))),kube-apiserver kube-controller-manager kubectl)
	scripts/package-test.sh $(subst $(comma), ,$(PART))

clean: ## remove build output
	$(CARGO) clean
	rm -rf tools/bin dist
