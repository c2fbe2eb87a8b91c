# The test suites. scripts/check.sh runs them, and the workflows take their lists from it.
#
# The suite NAME is the function run_NAME, with _ for -. If there is a function build_NAME, it runs
# first, and its time is not counted as the suite's. LONG=1 chooses the long form of a suite, in which
# a randomized one runs for MINUTES. The binary under test is RUSD_BIN.
# shellcheck shell=bash disable=SC2016 # `run_all` expands its commands later.

# when     check: part of `make check`, and of the nightly run in its long form. night: nightly only.
# company  build: it runs beside the builds. shared: it mostly waits, so two run at once.
#          idle: it only computes, so it gets the CPU that the others leave. alone: it has deadlines.
# tests    binary: it starts RUSD_BIN, so the release workflow runs it on the packaged binary.
#
# Of the shared suites, the longest come first.
# shellcheck disable=SC2034 # For check.sh.
table='
lint            check build  source formatting, lints, rustdoc and the links of the manual
sim             check idle   source simulated clusters under faults
unit            check shared source unit tests, models, and crashes and damage of the store
clusters        check shared binary operations, backups, and the Go and Rust clients
beside-etcd     check shared binary responses, output and files against etcd; migration; rusd copy
faults          check shared binary network, disk and clock faults, with a linearizability check
k8s             check shared binary a real kube-apiserver and controller-manager, while members are killed
k8s-storage     check shared binary the storage tests of Kubernetes
member          check shared binary one process: flags, security, bad input, full disks
operations      check shared binary every command in the manual, on an aged cluster
quick           check shared binary make test
ui              check shared binary the web UI in a browser
upgrade         check shared binary a rolling upgrade and rollback under load
acceptance      check shared binary the acceptance plan, T0 to T14
bench           check shared binary the benchmark program, with a few operations of each kind
k8s-integration check alone  binary the integration tests of Kubernetes
robustness      check alone  binary the robustness tests of etcd
etcd-tests      check alone  binary the end-to-end tests of etcd
envelope        check alone  binary slow networks, disks and CPUs, beside etcd
mixed           night shared binary the canary and rusd to-etcd against etcd 3.5, 3.6 and 3.7
large-files     night shared binary a million keys to rusd and back; etcd compacts the files of rusd
random-faults   night shared binary random faults on real processes for MINUTES
compare         night shared binary the same requests to etcd and rusd for MINUTES, with up to 300,000 KEYS
fuzz            night shared binary random requests to the client and peer APIs for MINUTES
repair          night shared binary flips a bit under a loaded cluster, ROUNDS times, and shows each repair
alerts          night shared binary docs/alerts.yml, with promtool on the metrics of real members
kubelet         night alone  binary docs/statefulsets.md under a real kubelet
soak            night alone  binary a small Kubernetes for an hour, in 1 GB of memory
fuzz-parsers    night alone  source each parser that faces a network, guided by coverage, for MINUTES in all
crash-sweep     night alone  source each crash point and flipped bit of small stores; PART=3/20 chooses a part
model           night alone  source the models of membership and repair, with one more fault, and more runs of elections
planted-bugs    night alone  source the simulation must find each bug that a patch plants
outside-crate   night shared source a crate outside the workspace embeds a cluster
macos           night shared source a type check for macOS
deny            night shared source advisories, licenses and sources of the dependencies
packages        night alone  source builds and installs the packages
workflows       night alone  source jobs of the workflows in a fresh Debian, with their disk and memory; SUITE chooses one
'
# What `make test-all` adds to `make test`.
# shellcheck disable=SC2034 # For check.sh.
rust_suites='unit member clusters faults beside-etcd'

cargo=${CARGO:-cargo}
seconds=$((${MINUTES:-10} * 60))
quick_tests=$(sed -n 's/^quick_tests = //p' Makefile)
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) + 1))}
# The tests of the root package that have a suite of their own.
own_tests='sim member clusters faults beside_etcd'
cargo_test() { "$cargo" test --workspace --no-fail-fast "$@"; }
build_tests() { cargo_test --no-run && make tools; }
is_long() { [ -n "${LONG:-}" ]; }
# The option that shortens a script of other people's tests.
short=$(is_long || echo --short)
run_all() { # run_all COMMAND...: runs each, also after a failure
    local command code=0
    for command; do eval "$command" || code=1; done
    return $code
}

# For suites that do not reserve their ports. Only root gets a network of its own.
with_own_ports() {
    local isolated=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh)
    "${isolated[@]}" true 2>/dev/null || isolated=()
    "${isolated[@]}" "$@"
}

run_lint() { make -k verify book; }

build_quick() { cargo_test --no-run; }
run_quick() { make test; }

build_unit() { build_tests; }
run_unit() {
    # The other test binaries are found by their paths, so none can be forgotten.
    local path name others="" quick=""
    for path in {.,*,crates/*}/tests/*{.rs,/main.rs}; do
        name=$(basename "${path%/main.rs}" .rs)
        [[ ! -f $path || " $quick_tests $own_tests " = *" $name "* ]] || others+=" --test $name"
    done
    for name in $quick_tests; do quick+=" --test $name"; done
    run_all "cargo_test --lib --bins $others" "cargo_test $quick ::slow_" "cargo_test --doc"
}

build_member() { build_tests; }
run_member() { cargo_test --test member; }

build_clusters() { build_tests; }
run_clusters() { cargo_test --test clusters; }

build_faults() { build_tests; }
run_faults() { cargo_test --test faults -- ${LONG:+--include-ignored --skip a_long_mixture}; }

build_beside_etcd() { build_tests; }
run_beside_etcd() { COPY_FAULTS=${LONG:+200} cargo_test --test beside_etcd; }

# The simulator preloads a library, so it needs a build with glibc.
build_sim() {
    cargo_test --no-run || return
    if is_long; then make sim SEEDS=0; else [ "${SEEDS:-}" = 0 ] || scripts/last-release.sh; fi
}
run_sim() {
    # The first run replays a few fixed seeds.
    if is_long; then
        unset RUSD_BIN
        run_all "MINUTES= make sim SEEDS=40 REPLAY=1" "make sim MINUTES=${MINUTES:-10}"
    else
        run_all "cargo_test --test sim" "[ ${SEEDS:=8} = 0 ] || make sim DEBUG=1 SEED=${SEED:-1} SEEDS=$SEEDS"
    fi
}

build_upgrade() {
    local commit
    cargo_test --no-run && tools/build.sh etcdctl former-etcd former-etcdutl || return
    # An empty commit is the last release. Without the history, the tests report that they skip.
    for commit in "${RELEASE:-}" $(! is_long || sed -n 's/^const BEFORE_.*"\(.*\)";/\1/p' tests/beside_etcd/etcd_files/upgrade.rs); do
        RELEASE=$commit scripts/last-release.sh || [ $? = 3 ] || return
    done
}
run_upgrade() {
    local older=(--skip ::older_)
    ! is_long || older=()
    cargo_test --test beside_etcd -- --ignored --nocapture etcd_files::upgrade:: "${older[@]}"
}

build_acceptance() { tools/build.sh etcdctl grpcurl; }
run_acceptance() { with_own_ports scripts/multi-node-test.sh; }

build_operations() { tools/build.sh etcdutl etcd etcdctl throttle && tools/minio.sh; }
run_operations() { scripts/operations-test.sh; }

run_ui() { scripts/ui-test.sh; }

build_bench() { tools/build.sh etcd etcdctl etcdutl bench; }
run_bench() { run_all "CGO_ENABLED=0 go -C tools/bench test -trimpath -count=1 ./..." 'with_own_ports tools/bin/bench -smoke -rusd "$RUSD_BIN"'; }

build_envelope() { tools/build.sh etcd envelope; }
run_envelope() {
    local cells=(-corners)
    ! is_long || cells=(-only '*')
    tools/bin/envelope -rusd "$RUSD_BIN" "${cells[@]}" ${SEED:+-seed "$SEED"}
}

build_k8s() { tools/build.sh etcdctl kube-apiserver kube-controller-manager kubectl k8swalk; }
run_k8s() { with_own_ports scripts/k8s-test.sh ${short:+--members 3}; }

build_kubelet() { tools/build.sh etcd etcdctl etcdutl; }
run_kubelet() {
    local as_chart_10=removeMemberOnContainerTermination=true,preUpgradeJob.enabled=false
    local without_user=containerSecurityContext.enabled=false undos="undo late_undo recovery"
    run_all "scripts/kubelet-test.sh "{"--megabytes 100 manifest","--auth --tls","--members 1","--set $as_chart_10"} \
        "scripts/kubelet-test.sh "{"$undos","--set $as_chart_10,$without_user $undos"}
}

build_k8s_integration() { scripts/kubernetes-tests.sh --suite integration --build; }
run_k8s_integration() { scripts/kubernetes-tests.sh --suite integration ${short:+"$short"}; }

build_k8s_storage() { scripts/kubernetes-tests.sh --suite storage --build; }
run_k8s_storage() { scripts/kubernetes-tests.sh --suite storage ${short:+"$short"}; }

build_robustness() { scripts/etcd-tests.sh --suite robustness --build; }
run_robustness() { scripts/etcd-tests.sh --suite robustness ${short:+"$short"}; }

build_etcd_tests() { scripts/etcd-tests.sh --build; }
run_etcd_tests() { scripts/etcd-tests.sh; }

build_mixed() { build_tests && tools/build.sh former-etcd oldest-etcd; }
run_mixed() { cargo_test --test beside_etcd -- --include-ignored mixed:: etcd_files::preflight etcd_files::tail; }

build_large_files() { build_tests; }
run_large_files() { cargo_test --test files --test beside_etcd -- --ignored compactions_at_every_edge a_million_keys; }

build_random_faults() { cargo_test --no-run; }
run_random_faults() { FAULT_MINUTES=${MINUTES:-10} cargo_test --test faults -- --ignored --exact --nocapture mixture::a_long_mixture; }

build_compare() { build_tests; }
run_compare() {
    COMPARE_SECONDS=$seconds COMPARE_KEYS=${KEYS:-} \
        cargo_test --test beside_etcd -- --ignored --exact --nocapture conformance::at_size::scenarios_until_the_deadline
}

build_fuzz() { cargo_test --no-run; }
run_fuzz() { FUZZ_SECONDS=$seconds cargo_test --test member fuzz:: -- --nocapture --test-threads=8; }

build_repair() { make debug; }
run_repair() {
    local rounds=3
    ! is_long || rounds=50
    REPAIR_ROUNDS=${ROUNDS:-$rounds} cargo_test --test clusters -- --nocapture repair::flipped_bits
}

build_alerts() { tools/build.sh etcdctl benchmark promtool; }
run_alerts() { scripts/alerts-test.sh; }

build_soak() { tools/build.sh benchmark; }
run_soak() { scripts/small-machine.sh; }

build_fuzz_parsers() { tools/build.sh gorules && scripts/fuzz-parsers.sh 0; }
run_fuzz_parsers() { TOTAL_SECONDS=$seconds scripts/fuzz-parsers.sh 1; }

crash_sweep() { "$cargo" test --release -p rusd-storage --test crash_sweep "$@"; }
build_crash_sweep() { crash_sweep --no-run; }
# The whole sweep takes hours, so each day has another twentieth.
run_crash_sweep() { RUSD_SWEEP=full RUSD_PART=${PART:-$((EPOCHSECONDS / 86400 % 20 + 1))/20} crash_sweep -- --nocapture --test-threads=1; }

build_model() { cargo_test --no-run; }
run_model() {
    export MODEL_EVENTS=${EVENTS:-1}
    run_all "cargo_test --test model -- --nocapture" "cargo_test --lib repair::model -- --nocapture" \
        "MODEL_SEEDS=20000 cargo_test --lib election::model"
}

build_planted_bugs() { make sim SEEDS=0 && scripts/planted-bugs.sh --build; }
run_planted_bugs() { scripts/planted-bugs.sh; }

build_outside_crate() { scripts/outside-crate.sh --build; }
run_outside_crate() { scripts/outside-crate.sh; }

run_macos() { scripts/check-macos.sh; }

run_deny() { "$cargo" deny --locked check; }

build_packages() { make package && tools/build.sh etcd grpcurl kube-apiserver kube-controller-manager kubectl && tools/minio.sh; }
run_packages() { scripts/package-test.sh; }

# All jobs would take a day, so the long form takes another suite's job each day.
run_workflows() {
    local others suite=kubelet chosen_jobs=(build suites)
    mapfile -t others < <(scripts/check.sh names | grep -vx workflows)
    ! is_long || suite=${others[EPOCHSECONDS / 86400 % ${#others[@]}]}
    [ -z "${RUSD_BIN:-}" ] || chosen_jobs=(suites --program "$RUSD_BIN")
    run_all "scripts/run-workflow.py "{book,"ci run --stop-before 'Lint, build and test'","release build --stop-before Build"} \
        "scripts/run-workflow.py nightly ${chosen_jobs[*]@Q} --matrix suite=${SUITE:-$suite}"
}
