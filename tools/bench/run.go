package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

// Env holds the options of a run.
type Env struct {
	Servers   []proc.Server // etcd is first, because ratios refer to it
	Benchmark string        // the load generator
	Etcdutl   string        // restores etcd's snapshots
	MinIO     string        // the object store for continuous backup
	Self      string        // this binary, for helper processes
	Dir       string        // data directories go below it
	Rounds    int
	Scale     float64
	Only      []string          // empty: all workloads
	Quiet     bool              // prints nothing
	Stamp     report.Workload   // date, command, machine, versions: the same in every workload
	Reasons   map[string]string // why targets are missed

	// These apply to the scenarios with pods.
	Seed         uint64
	Pods         int     // 0: the scenario's default
	Encrypted    float64 // share of incompressible objects in the variant that has them
	BumpRevision bool
}

// Run measures the selected scenarios, and returns their workloads. A failure is recorded in its workload, and doesn't end the run.
func (env *Env) Run(ctx context.Context, scenarios []Scenario) []*report.Workload {
	var all []*report.Workload
	for _, s := range scenarios {
		selected := env.selected(s)
		if len(selected) == 0 || ctx.Err() != nil {
			continue
		}
		if _, err := os.Stat(env.MinIO); s.NeedsMinIO && err != nil {
			env.logf("%s: SKIPPED: %s is missing; tools/minio.sh installs it", s.ID, env.MinIO)
			continue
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
	}
	return all
}

// selected returns the requested workloads, and those that they need, which come earlier in the list.
func (env *Env) selected(s Scenario) []Workload {
	if s.Optional && len(env.Only) == 0 {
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

// rounds returns how often each server runs a scenario. A long scenario runs once unless it was
// selected by name.
func (env *Env) rounds(s Scenario) int {
	if s.Long && len(env.Only) == 0 {
		return 1
	}
	return env.Rounds
}

// servers returns the servers that run a scenario. rusd is the last one.
func (env *Env) servers(s Scenario) []proc.Server {
	if s.RusdOnly {
		return env.Servers[len(env.Servers)-1:]
	}
	return env.Servers
}

// turns returns which server runs when. They alternate, so that a slow drift of the machine affects both. If a single round was asked for,
// etcd runs again at the end, to measure the noise floor.
func (env *Env) turns(s Scenario) []proc.Server {
	var turns []proc.Server
	for range env.rounds(s) {
		turns = append(turns, env.servers(s)...)
	}
	if env.Rounds == 1 && env.servers(s)[0].Name == "etcd" && !s.Optional {
		turns = append(turns, env.Servers[0])
	}
	return turns
}

func (env *Env) runScenario(ctx context.Context, s Scenario, workloads map[string]*report.Workload) {
	failAll := func(server string, err error) {
		for _, w := range workloads {
			w.Failed[server] = err.Error()
		}
	}
	seeds := map[string]*seed{}
	defer func() {
		for _, seed := range seeds {
			seed.cluster.Remove()
		}
	}()
	for _, server := range env.Servers {
		if s.Prepare == nil || ctx.Err() != nil {
			continue
		}
		env.logf("%s: filling %s", s.ID, server.Name)
		seed, err := env.prepare(ctx, s, server)
		if seed != nil {
			seeds[server.Name] = seed
		}
		if err != nil {
			env.logf("%s: filling %s failed: %v", s.ID, server.Name, err)
			failAll(server.Name, err)
		}
	}
	for i, server := range env.turns(s) {
		if ctx.Err() != nil {
			return
		}
		if s.Prepare != nil && seeds[server.Name] == nil {
			continue // filling failed
		}
		env.listen(ctx, workloads)
		env.logf("%s: round %d of %d, %s", s.ID, min(i/len(env.servers(s))+1, env.rounds(s)), env.rounds(s), server.Name)
		round := &Round{ctx: ctx, env: env, server: server, turn: i / len(env.servers(s))}
		if err := env.turn(round, s, seeds[server.Name], workloads); err != nil && ctx.Err() == nil {
			env.logf("%s: %s: %v", s.ID, server.Name, err)
			failAll(server.Name, err)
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

func (env *Env) turn(round *Round, s Scenario, from *seed, workloads map[string]*report.Workload) (err error) {
	ctx, server := round.ctx, round.server
	defer round.cleanUp()
	if s.Members > 0 {
		if from != nil {
			round.filled = from.filled
			round.cluster, err = from.cluster.Copy(ctx, env.Dir)
		} else {
			round.cluster, err = proc.NewCluster(server, env.Dir, s.Members, s.Flags)
		}
		if round.cluster != nil {
			defer round.cluster.Remove()
		}
		if err == nil && s.TLS {
			err = round.secure()
		}
		if err != nil {
			return err
		}
		if err := round.start(); err != nil {
			return err
		}
	}
	if s.Setup != nil {
		if err := s.Setup(round); err != nil {
			return err
		}
	}
	done := map[string]bool{"": true}
	for _, w := range s.Workloads {
		if ctx.Err() != nil {
			return nil
		}
		begin := time.Now()
		var sample report.Sample
		err := fmt.Errorf("not run: %s did not succeed", w.Needs)
		if done[w.Needs] {
			sample, err = w.Run(round)
		}
		done[w.ID] = err == nil
		switch {
		case ctx.Err() != nil: // a workload that was interrupted has no result
		case err == nil && sample == nil: // there is nothing to report in this round
		case errors.Is(err, errNotBuilt):
			workloads[w.ID].Failed[server.Name] = errNotBuilt.Error()
		case err != nil:
			env.logf("%s: %s: FAILED: %v", w.ID, server.Name, err)
			workloads[w.ID].Failed[server.Name] = err.Error()
		default:
			workloads[w.ID].Samples[server.Name] = append(workloads[w.ID].Samples[server.Name], sample)
			env.logf("  %-21s %-6s %5.1f s  %s", w.ID, server.Name, time.Since(begin).Seconds(), sample.Brief())
		}
	}
	return nil
}

// errNotBuilt marks RPCs for which a server returns Unimplemented. The table shows it, but the run does not fail.
var errNotBuilt = errors.New("not built")

func (env *Env) logf(format string, args ...any) {
	if env.Quiet {
		return
	}
	fmt.Fprintf(os.Stderr, "bench: "+format+"\n", args...)
}
