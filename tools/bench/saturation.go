package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"

	"rusd/tools/bench/load"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

const (
	saturatingClients  = 1000
	saturatingRequests = 120000
)

// saturatedMembers measures what a request costs when a server takes as many as it can, so that its batches are largest.
// etcd's `benchmark` repeats one value, which rusd compresses across a batch. So one workload has a new value in each put.
func saturatedMembers() []Scenario {
	const suffix = ", 1,000 clients on 99 connections: costs at saturation"
	const spread = "Each member has a third of the connections."
	return []Scenario{
		{ID: "saturated-1m", Members: 1, WithCargo: true, Setup: warmUp, Workloads: []Workload{
			{ID: "saturated-put", Title: "put one value of 256 B" + suffix, Run: saturate(saturatingRequests, putInOrder(oneValue(valueSize)))},
			{ID: "saturated-get", Title: "linearizable range of one key" + suffix, Run: saturate(saturatingRequests, getOne())},
		}},
		{ID: "saturated-3m", Members: 3, WithCargo: true, Setup: warmUp, Workloads: []Workload{{
			ID: "saturated-3m-put", Title: "put one value of 1 KiB, 3 members" + suffix, Note: spread,
			Run: saturate(saturatingRequests, putInOrder(oneValue(1024))),
		}}},
		{ID: "saturated-random", Members: 3, Setup: warmUp, Workloads: []Workload{{
			ID: "saturated-3m-random", Title: "put random values of 1 KiB, 3 members" + suffix, Note: spread,
			Run: saturate(saturatingRequests/2, putInOrder(func(c *client) string { return c.value(1024) })),
		}}},
	}
}

// oneValue gives all clients the same random bytes.
func oneValue(size int) func(*client) string {
	value := (&client{random: rand.NewChaCha8([32]byte{})}).value(size)
	return func(*client) string { return value }
}

// putInOrder cycles through keys of 16 bytes.
func putInOrder(value func(*client) string) request {
	return func(ctx context.Context, c *client, i int) error {
		_, err := c.Put(ctx, fmt.Sprintf("ordered/%08d", i%keySpace), value(c))
		return err
	}
}

func saturate(requests int, send request) func(*Round) (report.Sample, error) {
	return func(r *Round) (report.Sample, error) {
		n := r.N(requests, saturatingClients)
		return r.withSpreadPool(saturatingClients, func(p *pool) (report.Sample, error) {
			sample, err := r.Cost(func() (float64, error) { return float64(n), p.run(n, nil, send) })
			if err == nil {
				maps.Copy(sample, percentiles(p.latencies))
				sample["rate"] = p.rate()
			}
			return sample, err
		})
	}
}

// saturation measures the leader alone, since its CPU limits a cluster.
func saturation() Scenario {
	return Scenario{ID: "saturation", Members: 3, Workloads: []Workload{{
		ID: "saturated-leader", Title: "the leader's CPU for puts of 1 KiB, 3 members, 1,000 in flight", Note: "All clients connect to the leader.", Run: saturateLeader,
	}}}
}

func saturateLeader(r *Round) (report.Sample, error) {
	leader, err := r.leader()
	if err != nil {
		return nil, err
	}
	n := r.N(150000, 1)
	return r.withPool(min(1000, n), func(p *pool) (report.Sample, error) {
		before, err := proc.ReadUsage(leader.Proc.Pid())
		if err != nil {
			return nil, err
		}
		if err := p.run(n, nil, func(ctx context.Context, c *client, _ int) error {
			ctx, cancel := context.WithTimeout(ctx, load.CallTimeout)
			defer cancel()
			_, err := c.Put(ctx, millionName(c.choose(n)), c.value(1024))
			return err
		}); err != nil {
			return nil, err
		}
		after, err := proc.ReadUsage(leader.Proc.Pid())
		if now, _ := r.leader(); now != leader {
			return nil, fmt.Errorf("the leader changed during the load")
		}
		return report.Sample{"rate": p.rate(), "cpu_ms": 1000 * ms(after.CPU-before.CPU) / float64(n)}, err
	}, leader.ClientURL)
}
