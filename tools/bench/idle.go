package main

import (
	"context"
	"errors"
	"time"

	"rusd/tools/bench/kube"
	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

func idleMembers() Scenario {
	return Scenario{ID: "idle-members", Members: 3, Paired: true, TLS: true, Workloads: []Workload{{
		ID: "idle-members", Title: "3 idle members, TLS", Run: func(r *Round) (report.Sample, error) { return r.idleCost(4 * time.Second) },
	}}}
}

// idleConnections has no TLS, whose handshakes would take longer than the measurement.
func idleConnections() Scenario {
	return Scenario{ID: "idle-connections", Members: 1, Paired: true, Long: true, Workloads: []Workload{{
		ID: "idle-connections", Title: "10,000 idle connections with one watch each", Run: func(r *Round) (report.Sample, error) {
			release, err := load.Hold(r.ctx, r.env.Self, r.endpoints()[0], r.N(10000, 1))
			if err != nil {
				return nil, err
			}
			sample, err := r.idleCost(10 * time.Second)
			closed, releaseErr := release()
			sample["closed"] = float64(closed)
			return sample, errors.Join(err, releaseErr)
		},
	}}}
}

// idleCost measures all servers during the same window, after half as long for the work of starting or connecting to end.
func (r *Round) idleCost(window time.Duration) (report.Sample, error) {
	r.awaitOthers()
	sleep(r.ctx, r.scaled(window/2))
	cost, err := r.Cost(func() (float64, error) {
		begin := time.Now()
		sleep(r.ctx, r.scaled(window))
		return time.Since(begin).Seconds(), nil
	})
	r.awaitOthers()
	return report.Sample{"idle_cpu_ms": cost["cpu_ms"] / 1000, "peak_mib": cost["peak_mib"]}, err
}

// idleControlPlane measures the wear of a host's flash storage.
func idleControlPlane() Scenario {
	return Scenario{ID: "idle-control-plane", Members: 1, Paired: true, TLS: true, ByName: true, CountSyncs: true, Workloads: []Workload{{
		ID: "idle-control-plane", Title: "an idle Kubernetes control plane with 3 nodes, scaled to a day", Run: dailyWear,
	}}}
}

func dailyWear(r *Round) (report.Sample, error) {
	const storedObjects, pastPeriods = 300, 2
	ctx, cancel := context.WithTimeout(r.ctx, r.env.Hold+phaseTimeout)
	defer cancel()
	driver := kube.New(r.podConfig(r.N(storedObjects, 1), 1))
	defer driver.Close()
	plane := driver.NewControlPlane()
	err := driver.Connect(r.endpoints())
	if err == nil {
		err = driver.WritePods(ctx, 0)
	}
	if err == nil && !r.env.Smoke { // the first measured compaction needs a history
		err = plane.Run(ctx, pastPeriods, nil)
	}
	if err != nil {
		return nil, err
	}
	sleep(ctx, r.scaled(2*kube.MasterLeaseTTL)) // the leases of that history expire
	pacer := r.pacer(int(time.Second/r.scaled(kube.IdleTick)), 1)
	begin, syncsBefore := time.Now(), r.syncs.Load()
	cost, err := r.Cost(func() (float64, error) { return 1, plane.Run(ctx, int((r.env.Hold-1)/kube.IdlePeriod)+1, pacer) })
	held, syncs := time.Since(begin), r.syncs.Load()-syncsBefore
	if err == nil && syncs == 0 {
		err = errors.New("no sync was counted")
	}
	days := held.Hours() / 24
	return report.Sample{"held_s": held.Seconds(), "daily_mib": mib(int64(cost["written_b"])) / days, "daily_syncs": float64(syncs) / days}, err
}
