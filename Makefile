# Everything a developer or CI runs. `make help` lists the targets.

.PHONY: help build build-quick test verify fix tools single-node multi-node fault fault-stories crash-sweep clean
MINUTES ?= 10
SEED ?=
ROUNDS ?= 3
ONLY ?=
PART ?=
CARGO ?= cargo
comma := ,
# Where tests write what they had to skip.
skipped = $(CURDIR)/target/skipped.txt

help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## /\1\t/' | expand -t 14

build: ## the release binary, target/release/rusd
	$(CARGO) build --release --bin rusd

build-quick: ## the same, a little slower, but compiled again in a fraction of the time after a change
	$(CARGO) build --release --bin rusd --config .cargo/quick.toml

test: tools ## all Rust tests but the longest fault stories; names those that were skipped
	@mkdir -p target && rm -f $(skipped)
	RUSD_SKIPPED=$(skipped) $(CARGO) test --workspace --no-fail-fast; code=$$?; scripts/skipped.sh $(skipped) && exit $$code

.PHONY: unit integration
unit: ## the tests that need nothing but the code
	$(CARGO) test --workspace --no-fail-fast --lib --bins
	$(CARGO) test --workspace --no-fail-fast --doc

integration: tools ## the tests that start servers, or use real disks; names those that were skipped
	@mkdir -p target && rm -f $(skipped)
	RUSD_SKIPPED=$(skipped) $(CARGO) test --workspace --no-fail-fast --test '*'; code=$$?; scripts/skipped.sh $(skipped) && exit $$code

fault-stories: ## each kind of fault, and one story per fault, on real processes: about three minutes
	$(CARGO) test --test faults fault:: -- --include-ignored

verify: ## format, lints, docs, workflow
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps
	@if ls .github/workflows/*.yml >/dev/null 2>&1; then tools/build.sh actionlint && tools/bin/actionlint; fi

fix: ## format, and apply what clippy can fix
	$(CARGO) fmt --all
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged

tools: ## the real etcd tools, built into tools/bin
	tools/build.sh

single-node: ## a newcomer's first minutes with one member, on the default ports
	tools/build.sh etcdctl
	scripts/single-node-test.sh

multi-node: ## the validation plan T1..T14 on real processes
	tools/build.sh etcdctl grpcurl
	scripts/multi-node-test.sh

.PHONY: operations
operations: ## every block of commands in docs/operations.md, in order
	scripts/operations-test.sh

.PHONY: ui
ui: ## the page at /ui in a real browser, and its scripts; KEYS says with how many keys
	scripts/ui-test.sh

.PHONY: alerts
alerts: ## docs/alerts.yml on what real members tell, judged by promtool, whose first build takes minutes
	scripts/alerts-test.sh

.PHONY: k8s
k8s: ## a real Kubernetes apiserver on 1 and 3 members, which are killed under writes; the first build takes minutes
	scripts/k8s-test.sh

.PHONY: releases upgrade
releases: ## the older builds of rusd and etcd that `make upgrade` runs; the first time takes minutes
	tools/build.sh etcdctl former-etcd former-etcdutl
	scripts/last-release.sh || [ $$? -eq 3 ]
	RELEASE=$$(sed -n 's/^const BEFORE_DOWNGRADES.*"\(.*\)";/\1/p' tests/etcd_files/upgrade.rs) scripts/last-release.sh || [ $$? -eq 3 ]

upgrade: releases ## members of the last release become members of this build under load, and go back; a cluster goes to the etcd before ours
	$(CARGO) test --workspace --test beside_etcd -- --ignored --nocapture etcd_files::upgrade::

.PHONY: envelope envelope-corners
envelope: build ## etcd and rusd with slow networks, disks and CPUs, into docs/envelope.md; ONLY='rtt-*' prints some cells; needs root
	tools/build.sh etcd envelope
	tools/bin/envelope $(if $(ONLY),-only '$(ONLY)',-out docs/envelope.md) $(if $(SEED),-seed $(SEED))

envelope-corners: ## four cells of that on a debug build, in about two minutes; skipped without root
	$(CARGO) build --bin rusd
	tools/build.sh etcd envelope
	tools/bin/envelope -corners -rusd target/debug/rusd $(if $(SEED),-seed $(SEED))

.PHONY: model
model: ## the model of cluster identity and membership, with EVENTS more faults than in `make test`
	MODEL_EVENTS=$(or $(EVENTS),1) $(CARGO) test --workspace --test model -- --nocapture

.PHONY: etcd-tests
etcd-tests: build ## etcd's own end-to-end tests, see docs/etcd-tests.md; ONLY=TestCtlV3 chooses by name
	scripts/etcd-tests.sh $(ONLY)

.PHONY: keep-store
keep-store: ## once after each release: a store of it, which all later releases must open, into tests/etcd_files/stores
	RUSD_BIN=$$(scripts/last-release.sh) $(CARGO) test --test beside_etcd -- --ignored --exact etcd_files::kept::keep_a_store

.PHONY: fuzz
fuzz: ## whatever clients and peers may send, all targets for MINUTES; SEED repeats a run
	FUZZ_SECONDS=$$(($(MINUTES) * 60)) FUZZ_SEED=$(SEED) $(CARGO) test --test member fuzz:: -- --nocapture --test-threads=8

fault: ## random faults for MINUTES, every answer judged; SEED repeats a run
	FAULT_MINUTES=$(MINUTES) FAULT_SEED=$(SEED) $(CARGO) test --test faults -- --ignored --exact --nocapture linearizability::mixture::a_long_mixture

.PHONY: compare
compare: ## etcd and rusd with up to 300,000 keys for SECONDS, every answer compared; SEED repeats a story, KEYS says its size
	tools/build.sh etcd
	COMPARE_SECONDS=$(SECONDS) COMPARE_SEED=$(SEED) COMPARE_KEYS=$(KEYS) \
		$(CARGO) test --test beside_etcd -- --ignored --exact --nocapture conformance::at_size::one_story_after_the_other

.PHONY: bench bench-quick bench-smoke bench-micro bench-list timeline small-machine
# What of `make bench` took part names itself in the report.
bench_command = make $@$(if $(ONLY), ONLY=$(ONLY))$(if $(filter-out 3,$(ROUNDS)), ROUNDS=$(ROUNDS))
bench_tools = tools/build.sh etcd etcdutl benchmark bench

bench: build ## etcd and rusd side by side, into docs/benchmarks.*: ONLY=put,range ROUNDS=3
	$(bench_tools)
	tools/bin/bench -rounds $(ROUNDS) -only "$(ONLY)" -out docs -command "$(bench_command)"

bench-quick: build ## the main workloads in less than three minutes; prints only
	$(bench_tools)
	tools/bin/bench -quick -command "$(bench_command)"

bench-smoke: ## proves in seconds that the bench works, on a debug build; its tests, too
	$(CARGO) build --bin rusd
	$(bench_tools)
	cd tools/bench && go vet ./... && go test ./...
	tools/bin/bench -smoke -rusd target/debug/rusd

bench-micro: build ## criterion micro-benches of the storage, into docs/benchmarks.*
	$(CARGO) bench --bench storage
	$(bench_tools)
	tools/bin/bench -micro target/criterion -out docs -command "$(bench_command)"

timeline: build ## where the time of a lone put goes; needs root and perf
	scripts/put-timeline.sh

small-machine: build ## the load of a small Kubernetes for an hour in 1 GB: does the member grow? Needs root
	scripts/small-machine.sh

bench-list: ## what ONLY can name
	tools/build.sh bench
	tools/bin/bench -list

crash-sweep: ## every crash point, flipped bit and spoiled sector of small stores: hours; PART=3/20 does a part
	RUSD_SWEEP=full RUSD_PART=$(PART) $(if $(SEED),RUSD_SEED=$(SEED)) $(CARGO) test --release -p rusd-storage --test crash_sweep -- --nocapture --test-threads=1

.PHONY: package package-test
ARCH ?= amd64 arm64
package: ## dist/: archives, Debian packages, an image and a chart for ARCH="amd64 arm64"; builds static programs, which takes twenty minutes for each
	scripts/package-build.sh $(ARCH)
	scripts/package.sh $(ARCH)

package-test: ## installs what is in dist/ as its users do, and lets it do its main job; PART=archive,deb,image,kubeadm,chart
	tools/build.sh etcd grpcurl
	scripts/package-test.sh $(subst $(comma), ,$(PART))

clean: ## remove what was built
	$(CARGO) clean
	rm -rf tools/bin dist
