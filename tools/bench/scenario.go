package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/kube"
	"rusd/tools/bench/load"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

// Scenario is the life of one cluster in each round. The cluster starts, either empty or with a copy of what Prepare has filled once per
// server, runs the selected workloads in order, and is removed.
type Scenario struct {
	ID         string
	Members    int
	Flags      []string // in addition to names, ports and directories
	TLS        bool     // adds a client port that requires certificates
	Long       bool     // a round takes minutes, so a run of everything has only one
	Optional   bool     // runs only if it is selected by name, and without an extra turn of etcd
	RusdOnly   bool     // etcd has no such feature; the workloads measure their own baseline
	NeedsMinIO bool     // is skipped without it
	Prepare    func(*Round) error
	Setup      func(*Round) error
	Workloads  []Workload
}

// Workload is one table of the report. Run is called at most once per cluster.
type Workload struct {
	ID, Title string
	Note      string // what exactly is measured, if the title is not enough
	Needs     string // a workload that must have succeeded before, in the same round
	Run       func(*Round) (report.Sample, error)
}

// Round is the turn of one server in one scenario.
type Round struct {
	ctx       context.Context
	env       *Env
	server    proc.Server
	cluster   *proc.Cluster    // none while a scenario without members runs
	boot      report.Sample    // how the cluster started
	filled    report.Sample    // cost of filling the seed
	who       load.Credentials // client credentials; with a certificate they use TLS
	certified load.Credentials // the certificate for that, if the scenario has TLS
	users     bool             // users exist, and clients authenticate while auth is enabled
	auth      bool             // auth is enabled
	leaseTTL  time.Duration    // of the leases that an earlier workload has granted
	kube      *kube.Driver     // the pods of a Kubernetes scenario
	turn      int              // number of earlier rounds of this server
	bucket    *bucket          // to which the cluster uploads
	cleanups  []func()         // of what the workloads have started besides the scenario's cluster
}

// cleanUp removes what the workloads have started.
func (r *Round) cleanUp() {
	for _, remove := range slices.Backward(r.cleanups) {
		remove()
	}
	r.cleanups = nil
}

// N scales a number of operations for quick runs and smoke tests. The result is never below the number of clients.
func (r *Round) N(full, clients int) int {
	return max(int(float64(full)*r.env.Scale), clients, 10)
}

// conns returns how many connections this many clients share. With auth there are few, because each of them logs in.
func (r *Round) conns(clients int) int {
	if r.users {
		return min(clients, 8)
	}
	return connsFor(clients)
}

// Client connects to the given endpoints, or to all if there are none.
func (r *Round) Client(endpoints ...string) (*clientv3.Client, error) {
	if len(endpoints) == 0 {
		endpoints = r.endpoints()
	}
	return load.Client(r.who, endpoints...)
}

// endpoints returns the client URLs of all members that match the clients' credentials.
func (r *Round) endpoints() []string {
	if r.who.Cert != "" {
		return r.cluster.SecureEndpoints()
	}
	return r.cluster.Endpoints()
}

// Watch opens watches on the first member.
func (r *Round) Watch(conns, streams, each, window int, revision int64, name func(int) string) (*load.Watchers, error) {
	return load.Watch(r.who, r.endpoints()[0], conns, streams, each, window, revision, name)
}

// Benchmark runs the load generator on all endpoints, and adds the servers' resource usage. The latencies are those of the first
// summary, and the operations of all summaries count.
func (r *Round) Benchmark(args ...string) (report.Sample, []load.Summary, error) {
	var summaries []load.Summary
	cost, err := r.Cost(func() (float64, error) {
		var err error
		summaries, err = load.Benchmark(r.ctx, r.env.Benchmark, r.who, r.endpoints(), args...)
		var ops float64
		for _, s := range summaries {
			ops += s.Rate * s.Total
		}
		return ops, err
	})
	if err != nil {
		return nil, nil, err
	}
	main := summaries[0]
	cost["rate"], cost["p50_ms"], cost["p99_ms"], cost["max_ms"] = main.Rate, 1000*main.P50, 1000*main.P99, 1000*main.Max
	for _, s := range summaries {
		cost["errors"] += float64(s.Errors)
	}
	if main.P99 == 0 {
		delete(cost, "p99_ms") // fewer than 100 operations
	}
	return cost, summaries, nil
}

// Cost runs f, which returns its number of operations, and returns the server cost per operation.
func (r *Round) Cost(f func() (ops float64, err error)) (report.Sample, error) {
	if err := r.cluster.ResetPeak(); err != nil {
		return nil, err
	}
	before, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	threadsBefore := r.threadTimes()
	ops, err := f()
	if err != nil {
		return nil, err
	}
	after, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	if err := r.cluster.Check(); err != nil {
		return nil, err
	}
	if ops <= 0 {
		return nil, fmt.Errorf("no operation succeeded")
	}
	cost := report.Sample{
		"cpu_ms":    float64(after.CPU-before.CPU) / float64(time.Millisecond) / ops * 1000,
		"peak_mib":  mib(after.PeakBytes),
		"written_b": float64(after.WrittenBytes-before.WrittenBytes) / ops,
	}
	if threadsBefore != nil {
		cost["thread_us"] = 1000 * ms(r.threadTimes().Busiest(threadsBefore, frontThreads)) / ops
	}
	return cost, nil
}

// frontThreads is the name of the threads with which rusd serves clients. There is one for each core, so they set no limit on a larger machine.
const frontThreads = "front"

// threadTimes returns the per-thread CPU time of a single rusd, and nil otherwise: goroutines migrate between threads.
func (r *Round) threadTimes() proc.ThreadTimes {
	if members := r.cluster.Members; r.server.Name != "etcd" && len(members) == 1 && members[0].Proc != nil {
		return proc.ReadThreadTimes(members[0].Proc.Pid())
	}
	return nil
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// sleep waits for this time, or until the run ends.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
