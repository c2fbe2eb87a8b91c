// Command bench measures etcd and rusd with the same flags on the same machine. For costs, they run at the same time at one fixed rate.
//
// It starts real processes with fresh data directories on a real disk, and reads their resource usage from /proc. It prints one table per
// workload, with the targets. With -publish it writes docs/benchmarks.md, a JSON file with all rounds, a chart and the README's summary.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"rusd/tools/bench/load"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

func main() {
	if len(os.Args) > 1 && os.Args[1] == load.ProbeCommand {
		os.Exit(load.ProbeMain(os.Args[2:]))
	}
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

type options struct {
	etcd, rusd, before, cargo, build, minio, dir, out, reasons, only, micro, launcher string
	rounds, pods, keys                                                                int
	hold                                                                              time.Duration
	seed                                                                              uint64
	scale, encrypted                                                                  float64
	list, render, publish, quick, smoke, train, rusdOnly, bumpRevision                bool
}

func parse(args []string) (options, error) {
	var o options
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.StringVar(&o.etcd, "etcd", "tools/bin/etcd", "etcd binary to compare with")
	f.StringVar(&o.rusd, "rusd", "target/release/rusd", "rusd binary to measure")
	f.StringVar(&o.before, "before", "", "an earlier rusd binary to measure in the same rounds")
	f.StringVar(&o.cargo, "cargo", "", "a cargo build of the same commit as a packaged -rusd, which -publish compares with it at saturation")
	f.StringVar(&o.build, "build", "", "how -rusd was built, for -publish: packaged, packaged-no-pgo or cargo")
	f.BoolVar(&o.rusdOnly, "rusd-only", false, "do not run etcd")
	f.StringVar(&o.minio, "minio", "tools/bin/minio", "S3 server for the backup scenario, which is skipped without it")
	f.StringVar(&o.dir, "dir", "target/bench", "parent of the data directories; must be on a real disk")
	f.BoolVar(&o.publish, "publish", false, "measure what a plain run does, and write the page; with -only, add or repeat some workloads")
	f.StringVar(&o.out, "out", "docs", "directory of benchmarks.{json,md,svg}, for -publish and -render; README.md is in its parent")
	f.StringVar(&o.reasons, "reasons", "tools/bench/missed.json", "file that explains missed targets and losses")
	f.StringVar(&o.only, "only", "", "comma-separated scenarios, workloads or name prefixes; empty: all except those that run only by name")
	f.IntVar(&o.rounds, "rounds", 3, "rounds per server")
	f.Float64Var(&o.scale, "scale", 1, "scale factor for operation and key counts")
	f.Uint64Var(&o.seed, "seed", 1, "seed of the pods in the k8s and scale scenarios")
	f.IntVar(&o.pods, "pods", 0, "pods in copy and k8s-1m (default 10000; the other variants grow in proportion), in scale, large and uncached (150000) and in huge-join (600000)")
	f.IntVar(&o.keys, "keys", manyKeys, "keys in the scenario keys")
	f.DurationVar(&o.hold, "hold", defaultHold, "how long node-leases holds its load, and idle-control-plane, which rounds it up to a multiple of 5m")
	f.StringVar(&o.launcher, "launcher", "", "a command, split at spaces, that replaces itself with each server; for example to limit its memory")
	f.Float64Var(&o.encrypted, "encrypted", encryptedShare, "share of incompressible objects in k8s-encrypted")
	f.BoolVar(&o.bumpRevision, "bump-revision", false, "start the scale scenario with revisions beyond 2^32")
	f.BoolVar(&o.list, "list", false, "list scenarios and workloads and exit")
	f.BoolVar(&o.render, "render", false, "regenerate the page from the JSON without measuring")
	f.StringVar(&o.micro, "micro", "", "print criterion's results from this directory without measuring")
	f.BoolVar(&o.quick, "quick", false, "one round of the main workloads, with fewer operations: less than three minutes")
	f.BoolVar(&o.smoke, "smoke", false, "smoke test: a few operations of each kind, takes seconds")
	f.BoolVar(&o.train, "train", false, "exercise an instrumented rusd for profile-guided optimization; the figures mean nothing")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	// A preset yields to explicit flags.
	given := map[string]bool{}
	f.Visit(func(set *flag.Flag) { given[set.Name] = true })
	preset := func(scale float64, only string) {
		if !given["rounds"] {
			o.rounds = 1
		}
		if !given["scale"] {
			o.scale = scale
		}
		o.only = cmp.Or(o.only, only)
	}
	if o.quick {
		preset(0.4, quickWorkloads)
	}
	if o.smoke {
		preset(0.005, smokeWorkloads)
	}
	if o.train {
		o.rusdOnly = true
		preset(0.15, trainedWorkloads)
	}
	if f.NArg() > 0 {
		return o, fmt.Errorf("unexpected %q", f.Arg(0))
	}
	if o.rounds < 1 || o.keys < 1 || o.scale <= 0 || o.hold <= 0 {
		return o, fmt.Errorf("-rounds, -keys, -hold and -scale must be positive")
	}
	if o.pods != 0 && o.pods < podsMin || !(o.encrypted >= 0 && o.encrypted <= 1) {
		return o, fmt.Errorf("-pods must be at least %d, and -encrypted between 0 and 1", podsMin)
	}
	roundsMin := report.RoundsMin(strings.Split(o.only, ",")...)
	if o.publish && (o.rounds < roundsMin || o.smoke || o.rusdOnly || o.launcher != "" || o.scale != 1 || o.encrypted != encryptedShare) {
		return o, fmt.Errorf("-publish needs etcd, at least %d rounds, and the default -launcher, -scale and -encrypted", roundsMin)
	}
	return o, nil
}

// makeCommand returns the command that repeats a published run. The page names each binary by its commit, not by its path.
func (o options) makeCommand() string {
	command := "make bench MODE=publish"
	if o.build == report.Cargo {
		command += " RUSD_BIN=... BUILD=cargo"
	}
	for _, setting := range []string{"ONLY=" + o.only, fmt.Sprint("ROUNDS=", o.rounds), fmt.Sprint("SEED=", o.seed), fmt.Sprint("PODS=", o.pods), fmt.Sprint("KEYS=", o.keys)} {
		if !slices.Contains([]string{"ONLY=", "ROUNDS=3", "SEED=1", "PODS=0", fmt.Sprint("KEYS=", manyKeys)}, setting) {
			command += " " + setting
		}
	}
	if o.hold != defaultHold {
		command += fmt.Sprint(" HOLD=", o.hold)
	}
	return command
}

func run(args []string) error {
	debug.SetGCPercent(400) // the collector shares the cores with the servers
	if len(args) > 0 && args[0] == load.HoldCommand {
		return load.HoldMain(args[1:])
	}
	o, err := parse(args)
	if err != nil {
		return err
	}
	if o.list {
		for _, s := range scenarios() {
			fmt.Println(s.ID)
			for _, w := range s.Workloads {
				fmt.Printf("    %-22s %s\n", w.ID, w.Title)
			}
		}
		return nil
	}
	suite, err := loadSuite(o.reasons)
	if err != nil {
		return err
	}
	if o.render {
		return render(o.out, suite)
	}
	only := o.selection()
	if err := validateSelection(only); err != nil {
		return err
	}
	env, err := newEnv(o, only, suite.Reasons)
	if err != nil {
		return err
	}
	defer os.RemoveAll(env.Dir)
	if o.publish && o.only != "" {
		if err := report.Fits(o.out, &env.Stamp); err != nil {
			return err
		}
	}
	if o.micro != "" {
		micro, err := report.Micro(o.micro, env.Stamp)
		if err == nil {
			report.PrintTable(os.Stdout, micro, env.Reasons)
		}
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl-C exits immediately
	begin := time.Now()
	var measured []*report.Workload
	for _, s := range scenarios() {
		now := env.Run(ctx, s)
		if measured = append(measured, now...); o.publish && len(now) > 0 {
			if _, err := report.Render(o.out, suite, now); err != nil {
				return err
			}
			env.logf("%s: saved after %.0f s", s.ID, time.Since(begin).Seconds())
		}
	}
	env.logf("took %.0f s", time.Since(begin).Seconds())
	if o.publish {
		if err := render(o.out, suite); err != nil {
			return err
		}
	}
	if ctx.Err() != nil {
		return fmt.Errorf("interrupted")
	}
	if err := failures(measured); err != nil {
		return fmt.Errorf("%w (seed %d)", err, o.seed)
	}
	return report.PrintGrowth(os.Stdout, measured)
}

// selection returns the names that were requested. Without any, all scenarios run that need no name, also for publishing.
func (o options) selection() []string {
	if o.only == "" {
		return nil
	}
	return strings.Split(o.only, ",")
}

// loadSuite reads the reasons, and lists the workloads that the published results must have to be complete.
func loadSuite(reasonsPath string) (report.Suite, error) {
	reasons, err := report.LoadReasons(reasonsPath)
	if err != nil {
		return report.Suite{}, fmt.Errorf("%s: %w", reasonsPath, err)
	}
	suite := report.Suite{Reasons: reasons}
	for _, s := range scenarios() {
		if s.RusdOnly {
			continue
		}
		for _, w := range new(Env).selected(s) {
			suite.Standard = append(suite.Standard, w.ID)
		}
	}
	return suite, nil
}

// render writes the page, and names the workloads that should be measured again.
func render(dir string, suite report.Suite) error {
	again, err := report.Render(dir, suite, nil)
	if len(again) > 0 {
		fmt.Fprintf(os.Stderr, "bench: some ratios are missing or did not repeat: make bench MODE=publish ONLY=%s\n", strings.Join(again, ","))
	}
	return err
}

func newEnv(o options, only []string, reasons map[string]string) (*Env, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	var servers []proc.Server
	if !o.rusdOnly {
		servers = append(servers, proc.Server{Name: "etcd", Bin: o.etcd})
	}
	if o.before != "" {
		servers = append(servers, proc.Server{Name: "before", Bin: o.before})
	}
	servers = append(servers, proc.Server{Name: "rusd", Bin: o.rusd})
	for i, server := range servers {
		servers[i].Launcher = o.launcher
		if _, err := os.Stat(server.Bin); err != nil {
			return nil, fmt.Errorf("%w (make bench builds it, and scripts/package-build.sh the packaged binary)", err)
		}
	}
	build, err := o.checkBuilds()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return nil, err
	}
	if !proc.OnRealDisk(o.dir) {
		fmt.Fprintf(os.Stderr, "bench: %s is in memory, not on a disk: results do not reflect durable writes\n", o.dir)
	}
	removeStaleRuns(o.dir)
	dir, err := os.MkdirTemp(o.dir, fmt.Sprintf("run-%d-", os.Getpid()))
	if err != nil {
		return nil, err
	}
	sync, err := proc.ProbeSync(dir)
	if err != nil {
		return nil, err
	}
	stamp := report.Workload{
		Date: time.Now().UTC().Format("2006-01-02 15:04 MST"), Command: o.makeCommand(), Machine: report.ThisMachine(),
		Etcd: versionOf("etcd", o.etcd), Before: versionOf("rusd", o.before), Rusd: versionOf("rusd", o.rusd), Build: build,
	}
	stamp.Machine.SyncMs, stamp.Machine.Disk = ms(sync), proc.Disk(dir)
	return &Env{
		Servers: servers, Cargo: o.cargo, Publish: o.publish, Train: o.train, Keys: o.keys, Smoke: o.smoke, Hold: o.hold,
		MinIO: o.minio, Self: self, Dir: dir, Rounds: o.rounds, Scale: o.scale, Only: only, Stamp: stamp, Reasons: reasons,
		Etcdutl: filepath.Join(filepath.Dir(o.etcd), "etcdutl"), Etcdctl: filepath.Join(filepath.Dir(o.etcd), "etcdctl"),
		Seed: o.seed, Pods: o.pods, Encrypted: o.encrypted, BumpRevision: o.bumpRevision,
	}, nil
}

// removeStaleRuns removes the directories of runs that were killed.
func removeStaleRuns(dir string) {
	left, _ := filepath.Glob(filepath.Join(dir, "run-*"))
	for _, path := range left {
		var pid int
		if _, err := fmt.Sscanf(filepath.Base(path), "run-%d-", &pid); err == nil && syscall.Kill(pid, 0) == syscall.ESRCH {
			_ = os.RemoveAll(path)
		}
	}
}

// checkBuilds returns the kind of build to publish. A cargo build is comparable only with a packaged binary of the same commit.
func (o options) checkBuilds() (report.Build, error) {
	if o.cargo != "" {
		// Only a cargo build reports uncommitted changes, and the published pages are such changes.
		commit := func(bin string) string { return strings.ReplaceAll(versionOf("rusd", bin), "+", "") }
		if commit(o.cargo) != commit(o.rusd) {
			return report.Build{}, fmt.Errorf("%s is rusd %q, but %s is %q", o.cargo, commit(o.cargo), o.rusd, commit(o.rusd))
		}
		if _, err := report.NewBuild(report.Cargo, versionFields(o.cargo)("Build")); err != nil {
			return report.Build{}, fmt.Errorf("%s: %w", o.cargo, err)
		}
	}
	if !o.publish {
		return report.Build{}, nil
	}
	return report.NewBuild(o.build, versionFields(o.rusd)("Build"))
}

// versionFields returns a function that looks up a line in the output of --version.
func versionFields(bin string) func(label string) string {
	out, _ := exec.Command(bin, "--version").Output() // a server that is not measured may be missing
	return func(label string) string {
		_, rest, _ := strings.Cut(string(out), label+": ")
		value, _, _ := strings.Cut(rest, "\n")
		return value
	}
}

// versionOf returns the version from the output of --version. rusd's includes its commit, with a plus for uncommitted changes.
func versionOf(name, bin string) string {
	field := versionFields(bin)
	version, commit := field(name+" Version"), field("Git SHA")
	if name == "etcd" || version == "" {
		return version
	}
	if strings.Contains(field("Commit Date"), "uncommitted") {
		commit += "+"
	}
	return version + " (" + commit + ")"
}

// failures returns an error if any table shows a failure, so that the exit code shows it, too.
func failures(measured []*report.Workload) error {
	var failed []string
	for _, w := range measured {
		for server := range w.Failed {
			failed = append(failed, fmt.Sprintf("%s on %s", w.ID, server))
		}
	}
	if len(failed) > 0 {
		return fmt.Errorf("%d failed: %s", len(failed), strings.Join(failed, ", "))
	}
	if len(measured) == 0 {
		return fmt.Errorf("nothing was measured")
	}
	return nil
}

func validateSelection(only []string) error {
	for _, token := range only {
		known := false
		for _, s := range scenarios() {
			for _, w := range s.Workloads {
				known = known || matches([]string{token}, s.ID, w.ID)
			}
		}
		if !known {
			return fmt.Errorf("no scenario or workload begins with %q; -list lists them (%s)", token, filepath.Base(os.Args[0]))
		}
	}
	return nil
}
