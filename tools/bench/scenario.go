package main

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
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
	Flags      []string      // in addition to names, ports and directories
	Paired     bool          // all servers run at the same time; otherwise each has the machine to itself
	TLS        bool          // clients and peers use certificates
	Long       bool          // has fewer rounds: see Env.rounds
	Growth     bool          // rusd also runs with a tenth of the data; runs only if it is selected by name
	ByName     bool          // runs only if it is selected by name
	SyncDelay  time.Duration // added to each sync of the servers
	CountSyncs bool          // in Round.syncs
	RusdOnly   bool          // etcd has no such feature; the workloads measure their own baseline
	WithCargo  bool          // a cargo build also runs, if one is given
	NeedsMinIO bool          // is skipped without it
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

// Round is the part of one server in one round of a scenario.
type Round struct {
	ctx        context.Context
	env        *Env
	server     proc.Server
	cluster    *proc.Cluster    // none while a scenario without members runs
	boot       report.Sample    // how the cluster started
	filled     report.Sample    // cost of filling the seed
	who        load.Credentials // client credentials; with a certificate they use TLS
	barrier    *barrier         // nil unless other servers run at the same time
	position   int              // among those servers
	retries    atomic.Int64     // of the current workload's requests
	syncs      atomic.Int64     // of all members, if the scenario delays or counts them
	pools      int              // opened so far; each has other random values
	compaction report.Sample    // of the last compaction of a Kubernetes load
	leaseTTL   time.Duration    // of the leases that an earlier workload has granted
	kube       *kube.Driver     // the pods of a Kubernetes scenario
	turn       int              // number of earlier rounds of this server
	bucket     *bucket          // to which the cluster uploads
	standby    *standby         // to which the cluster is copied
	cleanups   []func()         // of the clusters and object stores
}

// cleanUp removes what the round has started.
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

// scaled shortens a time for quick runs and smoke tests.
func (r *Round) scaled(d time.Duration) time.Duration {
	return time.Duration(float64(d) * min(r.env.Scale, 1))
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
	for member, after := range r.threadTimes() {
		before, known := threadsBefore[member]
		if !known {
			continue
		}
		perOperation := func(metric string, used time.Duration) { cost[metric] = max(cost[metric], 1000*ms(used)/ops) }
		perOperation("thread_us", after.Busiest(before, frontThreads))
		for metric, name := range serialStages {
			if used, exists := after[name]; exists {
				perOperation(metric, used-before[name])
			}
		}
	}
	return cost, nil
}

// frontThreads is the name of the threads with which rusd serves clients. There is one for each core, so they set no limit on a larger machine.
const frontThreads = "front"

// serialStages maps a metric to the name of its threads. All threads of one name count as one stage, even if some of their work is parallel.
var serialStages = map[string]string{"consensus_us": "consensus", "writer_us": "rusd-writer"}

// threadTimes returns the CPU time of the threads of each rusd process. It is empty for etcd, whose goroutines migrate between threads.
func (r *Round) threadTimes() map[*proc.Process]proc.ThreadTimes {
	times := map[*proc.Process]proc.ThreadTimes{}
	for _, m := range r.cluster.Members {
		if r.server.Name != "etcd" && m.Proc != nil {
			times[m.Proc] = proc.ReadThreadTimes(m.Proc.Pid())
		}
	}
	return times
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
