package main

import (
	"errors"
	"time"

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
