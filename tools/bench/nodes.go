package main

import (
	"cmp"
	"errors"
	"os"
	"slices"
	"time"

	"rusd/tools/bench/kube"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

const (
	nodeStep     = 20 * time.Second
	renewalLimit = 100 * time.Millisecond
	defaultHold  = 10 * time.Minute
	firstNodes   = 100000
	// nodesMax only ends a search in which no step fails. That many nodes send 640,000 renewals a second.
	nodesMax = 64 * firstNodes
)

// nodeLeases finds the largest Kubernetes cluster whose node leases a server can carry.
func nodeLeases() Scenario {
	return Scenario{ID: "node-leases", Members: 3, TLS: true, ByName: true, Flags: []string{largeQuota}, Workloads: []Workload{{
		ID: "node-leases", Title: "most nodes that renew their leases every 10 s at a p99 under 100 ms, 3 members, TLS",
		Run: func(r *Round) (report.Sample, error) {
			first, most := r.N(firstNodes, 1), r.N(nodesMax, 1)
			if r.env.Smoke { // Its lenient limit would let every step pass, and each step starts a cluster.
				most = first
			}
			return mostNodes(first, most, r.scaled(nodeStep), r.scaled(r.env.Hold), r.renewLeases)
		},
	}}}
}

// mostNodes doubles the nodes from first until a short step fails or most is reached, and then bisects to within 5 %. It returns the sample
// of the first hold that succeeds. Each failed hold takes 15 % off.
func mostNodes(first, most int, step, hold time.Duration, try func(nodes int, duration time.Duration) (report.Sample, error)) (report.Sample, error) {
	least := max(first/200, 1)
	good, bad := 0, 0 // Each is zero until a step has had that outcome.
	for good < most && (bad == 0 || bad-good > max(bad/20, least)) {
		nodes := (good + bad) / 2
		if bad == 0 {
			nodes = min(max(2*good, first), most)
		}
		_, err := try(nodes, step)
		if errors.Is(err, kube.ErrOverloaded) { // one stall of the machine fails a short step, and the search would never return above it
			_, err = try(nodes, step)
		}
		switch {
		case err == nil:
			good = nodes
		case errors.Is(err, kube.ErrOverloaded):
			bad = nodes
		default:
			return nil, err
		}
	}
	for nodes := good; nodes >= least; nodes = nodes * 85 / 100 {
		if sample, err := try(nodes, hold); !errors.Is(err, kube.ErrOverloaded) {
			if err == nil {
				sample["nodes_max"] = float64(most)
			}
			return sample, err
		}
	}
	return nil, errors.New("the cluster holds no number of nodes")
}

// renewLeases replaces a cluster that was used, so that no attempt inherits the backlog or the keys of another.
func (r *Round) renewLeases(nodes int, duration time.Duration) (report.Sample, error) {
	if r.kube != nil {
		r.cleanUp()
		if err := r.setUp(nodeLeases(), nil); err != nil {
			return nil, err
		}
	}
	r.kube = kube.New(r.podConfig(podsMin, 1))
	r.kube.PrevKV = true
	defer r.kube.Close()
	leader, err := r.leader()
	if err = cmp.Or(err, r.kube.Connect(r.endpoints())); err != nil {
		return nil, err
	}
	follower := r.endpoints()[(slices.Index(r.cluster.Members, leader)+1)%len(r.cluster.Members)]
	fleet, err := r.kube.NewFleet(r.ctx, nodes)
	if err != nil {
		return nil, err
	}
	sleep(r.ctx, r.scaled(backgroundDelay))
	limit := renewalLimit
	if r.env.Smoke { // it shares the machine with other tests
		limit = time.Minute
	}
	var latencies []float64
	begin := time.Now()
	before, _ := proc.ReadUsage(os.Getpid()) // it can fail only where Cost fails too
	sample, err := r.Cost(func() (_ float64, err error) {
		latencies, err = fleet.Renew(r.ctx, follower, duration, limit)
		return float64(len(latencies)), err
	})
	if err != nil {
		r.env.logf("  %s, %d nodes for %v: after %.0f s: %v", r.server.Name, nodes, duration, time.Since(begin).Seconds(), err)
		return nil, cmp.Or(r.cluster.Check(), err)
	}
	after, err := proc.ReadUsage(os.Getpid())
	sample["nodes"], sample["held_s"] = float64(nodes), duration.Seconds()
	sample["p50_ms"], sample["p99_ms"] = report.Percentile(latencies, 50), report.Percentile(latencies, 99)
	sample["client_cpu_ms"] = 1000 * ms(after.CPU-before.CPU) / float64(len(latencies))
	r.env.logf("  %s: %s", r.server.Name, sample.Brief())
	return sample, err
}
