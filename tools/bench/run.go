package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"rusd/tools/bench/envelope/testbed"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

// Env holds the options of a run.
type Env struct {
	Servers []proc.Server // etcd is first, because ratios refer to it
	Cargo   string        // a cargo build of rusd, or empty
	Etcdutl string        // restores etcd's snapshots
	Etcdctl string        // mirrors etcd
	MinIO   string        // the object store for continuous backup
	Self    string        // this binary, for helper processes
	Dir     string        // data directories go below it
	Keys    int
	Rounds  int
	Publish bool
	Train   bool // servers are stopped cleanly, since only then do they write their profiles
	Smoke   bool
	Hold    time.Duration // of node-leases and idle-control-plane
	Scale   float64
	Only    []string          // empty: all workloads
	Quiet   bool              // prints nothing
	Stamp   report.Workload   // date, command, machine, versions: the same in every workload
	Reasons map[string]string // why targets are missed

	// These apply to the scenarios with pods.
	Seed         uint64
	Pods         int     // 0: the scenario's default
	Encrypted    float64 // share of incompressible objects in the variant that has them
	BumpRevision bool
}

// Run measures the selected workloads of a scenario. A failure is recorded in its workload, and doesn't end the run.
func (env *Env) Run(ctx context.Context, s Scenario) (all []*report.Workload) {
	selected := env.selected(s)
	if len(selected) == 0 || ctx.Err() != nil {
		return nil
	}
	if _, err := os.Stat(env.MinIO); s.NeedsMinIO && err != nil {
		env.logf("%s: SKIPPED: %s is missing; tools/minio.sh installs it", s.ID, env.MinIO)
		return nil
	}
	workloads := map[string]*report.Workload{}
	for _, w := range selected {
		record := env.Stamp
		record.ID, record.Title, record.Note, record.Members = w.ID, w.Title, w.Note, s.Members
		record.Samples, record.Failed = map[string][]report.Sample{}, map[string]string{}
		workloads[w.ID] = &record
	}
	s.Workloads = selected
	env.runScenario(ctx, s, workloads)
	for _, w := range selected {
		all = append(all, workloads[w.ID])
		if !env.Quiet {
			report.PrintTable(os.Stdout, workloads[w.ID], env.Reasons)
		}
	}
	return all
}

// selected returns the requested workloads, and those that they need, which come earlier in the list.
func (env *Env) selected(s Scenario) []Workload {
	if (s.Growth || s.ByName) && len(env.Only) == 0 {
		return nil
	}
	var some []Workload
	needed := map[string]bool{}
	for _, w := range slices.Backward(s.Workloads) {
		if needed[w.ID] || matches(env.Only, s.ID, w.ID) {
			needed[w.Needs] = true
			some = append(some, w)
		}
	}
	slices.Reverse(some)
	return some
}

// rounds returns how often a scenario runs. A long one runs once in a run of everything, and once less than the others for publishing.
func (env *Env) rounds(s Scenario) int {
	switch {
	case s.Long && env.Publish:
		return max(env.Rounds-1, report.PublishedRoundsMin)
	case s.Long && len(env.Only) == 0:
		return 1
	}
	return env.Rounds
}

// groups returns the servers of a round. Those of a group run at the same time. Every other round reverses their order.
func (env *Env) groups(s Scenario, round int) [][]proc.Server {
	servers := slices.Clone(env.Servers)
	rusd := servers[len(servers)-1]
	if s.RusdOnly {
		servers = []proc.Server{rusd}
	}
	if s.Growth {
		servers = append(servers, proc.Server{Name: report.Tenth, Bin: rusd.Bin, Launcher: rusd.Launcher})
	}
	if s.WithCargo && env.Cargo != "" {
		servers = append(servers, proc.Server{Name: report.Cargo, Bin: env.Cargo, Launcher: rusd.Launcher})
	}
	if round%2 == 1 {
		slices.Reverse(servers)
	}
	if s.Paired {
		return [][]proc.Server{servers}
	}
	return slices.Collect(slices.Chunk(servers, 1))
}

func (env *Env) runScenario(ctx context.Context, s Scenario, workloads map[string]*report.Workload) {
	seeds := map[string]*seed{}
	defer func() {
		for _, seed := range seeds {
			seed.cluster.Remove()
		}
	}()
	for _, server := range env.Servers {
		if s.Prepare == nil || s.RusdOnly && server.Name != "rusd" || ctx.Err() != nil {
			continue
		}
		env.logf("%s: filling %s", s.ID, server.Name)
		seed, err := env.prepare(ctx, s, server)
		if seed != nil {
			seeds[server.Name] = seed
		}
		if err != nil {
			env.logf("%s: filling %s failed: %v", s.ID, server.Name, err)
			for _, w := range workloads {
				w.Failed[server.Name] = err.Error()
			}
			return
		}
	}
	for round := range env.rounds(s) {
		for _, group := range env.groups(s, round) {
			if ctx.Err() != nil {
				return
			}
			env.listen(ctx, workloads)
			env.logf("%s: round %d of %d", s.ID, round+1, env.rounds(s))
			outcomes := env.runGroup(ctx, s, group, round, seeds)
			failed := func(servers ...string) bool {
				return slices.ContainsFunc(outcomes, func(o outcome) bool { return o.err != nil && slices.Contains(servers, o.server) })
			}
			if failed("etcd", "before", report.Cargo) && !failed("rusd") && ctx.Err() == nil {
				env.logf("%s: repeating the round, since a server other than rusd failed", s.ID)
				outcomes = env.runGroup(ctx, s, group, round, seeds)
			}
			for _, o := range outcomes {
				if w := workloads[o.workload]; o.err != nil {
					w.Failed[o.server] = o.err.Error()
				} else {
					w.Samples[o.server] = append(w.Samples[o.server], o.sample)
				}
			}
		}
	}
}

// listen records how busy the machine is before a round, when none of our processes run.
func (env *Env) listen(ctx context.Context, workloads map[string]*report.Workload) {
	busy, err := proc.Busy(ctx, 300*time.Millisecond)
	if err != nil {
		return // only the noise warning is lost
	}
	if busy > report.DisturbedMax {
		env.logf("noisy machine: other processes use %.0f %% of its CPUs", 100*busy)
	}
	for _, w := range workloads {
		w.Disturbed = max(w.Disturbed, busy)
	}
}

// seed is a filled cluster that isn't running.
type seed struct {
	cluster *proc.Cluster
	filled  report.Sample
}

// prepare fills a cluster once, and leaves it in the state after a kill -9.
func (env *Env) prepare(ctx context.Context, s Scenario, server proc.Server) (*seed, error) {
	cluster, err := proc.NewCluster(server, env.Dir, s.Members, s.Flags)
	if err != nil {
		return nil, err
	}
	round := &Round{ctx: ctx, env: env, server: server, cluster: cluster}
	if err = round.start(); err == nil {
		err = s.Prepare(round)
	}
	cluster.Kill9()
	if err != nil {
		cluster.Remove()
		return nil, err
	}
	return &seed{cluster, round.filled}, nil
}

// setUp starts the scenario's cluster, from a seed if there is one.
func (r *Round) setUp(s Scenario, from *seed) (err error) {
	if s.Members == 0 {
		return nil
	}
	if from != nil {
		r.filled = from.filled
		r.cluster, err = from.cluster.Copy(r.ctx, r.env.Dir)
	} else {
		r.cluster, err = proc.NewCluster(r.server, r.env.Dir, s.Members, s.Flags)
	}
	if r.cluster != nil {
		r.cleanups = append(r.cleanups, r.cluster.Remove)
	}
	if err == nil && (s.SyncDelay > 0 || s.CountSyncs) {
		r.cluster.Confine = func() error {
			return testbed.DelaySyncs(func() time.Duration { r.syncs.Add(1); return r.scaled(s.SyncDelay) })
		}
	}
	if err == nil && s.TLS {
		err = r.secure()
	}
	if err == nil {
		err = r.start()
	}
	if err == nil && s.Setup != nil {
		err = s.Setup(r)
	}
	return err
}

// outcome is a sample or a failure.
type outcome struct {
	workload, server string
	sample           report.Sample
	err              error
}

// runGroup runs one round. If a server fails in a workload, no server of the group has a sample of it, so that samples stay paired.
func (env *Env) runGroup(ctx context.Context, s Scenario, group []proc.Server, turn int, seeds map[string]*seed) (outcomes []outcome) {
	var rounds []*Round
	for _, server := range group {
		r := &Round{ctx: ctx, env: env, server: server, turn: turn}
		defer r.cleanUp()
		rounds = append(rounds, r)
	}
	var setup outcome
	setup.server, setup.err = together(rounds, func(r *Round) error { return r.setUp(s, seeds[r.server.Name]) })
	results := map[string]outcome{"": setup}
	for _, w := range s.Workloads {
		begin := time.Now()
		samples := make([]report.Sample, len(rounds))
		result := results[w.Needs]
		if result.workload = w.ID; result.err != nil {
			result.err = fmt.Errorf("%s did not succeed: %w", cmp.Or(w.Needs, "the setup"), result.err)
		} else {
			result.server, result.err = together(rounds, func(r *Round) (err error) {
				r.retries.Store(0)
				samples[r.position], err = w.Run(r)
				return err
			})
		}
		if ctx.Err() != nil { // a workload that was interrupted has no result
			break
		}
		if results[w.ID] = result; result.err != nil {
			env.logf("%s: %s: FAILED: %v", w.ID, result.server, result.err)
			outcomes = append(outcomes, result)
			continue
		}
		for i, sample := range samples {
			if sample == nil { // there is nothing to report in this round
				continue
			}
			if n := rounds[i].retries.Load(); n > 0 {
				sample["retries"] = float64(n)
			}
			outcomes = append(outcomes, outcome{w.ID, group[i].Name, sample, nil})
			env.logf("  %-21s %-6s %5.1f s  %s", w.ID, group[i].Name, time.Since(begin).Seconds(), sample.Brief())
		}
	}
	if r := rounds[0]; env.Train && r.cluster != nil {
		if err := r.cluster.Stop(ctx); err != nil {
			outcomes = append(outcomes, outcome{workload: s.Workloads[0].ID, server: r.server.Name, err: err})
		}
	}
	return outcomes
}

func (env *Env) logf(format string, args ...any) {
	if env.Quiet {
		return
	}
	fmt.Fprintf(os.Stderr, "bench: "+format+"\n", args...)
}
