package main

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"time"

	"rusd/tools/bench/report"
)

const (
	smallKeys = 100000
	// usualKeys is about what a Kubernetes cluster with some hundred nodes has.
	usualKeys  = 200000
	usualLists = 5
)

// smallStore measures the memory of a member that has never held more than a few small keys.
func smallStore() Scenario {
	return Scenario{ID: "small", Members: 1, Workloads: []Workload{
		{ID: "small-store", Title: "100k keys of 50 + 64 B, individual puts from 64 clients", Run: func(r *Round) (report.Sample, error) {
			n := r.N(smallKeys, 64)
			sample, err := r.Cost(func() (float64, error) { return float64(n), r.putMany(n, 1, 64, itself, millionName, 64) })
			if err != nil {
				return nil, err
			}
			// The peak depends on the rate, so the servers are compared at rest.
			sleep(r.ctx, r.scaled(backgroundDelay))
			usage, err := r.cluster.Usage()
			sample["rss_mib"] = mib(usage.ResidentByte)
			return sample, err
		}},
	}}
}

// usualStore measures maintenance operations on a store of typical size, whose keys were written in random order.
func usualStore() Scenario {
	probes := "A concurrent probe process sends a put and a get every 5 ms."
	return Scenario{
		ID: "usual", Members: 1,
		Setup: func(r *Round) error { return r.putMany(r.usual(), 10, fillers, itself, millionName, millionValue) },
		Workloads: []Workload{
			{ID: "usual-lists", Title: "200k keys of 50 + 512 B: puts with 1 ms think time during unpaginated LISTs", Run: putsDuringLists},
			{ID: "usual-snapshot", Title: "same store: snapshot save", Note: probes, Run: func(r *Round) (report.Sample, error) {
				defer os.Remove(r.snapshot())
				return saveSnapshot(r)
			}},
			{ID: "usual-defrag", Title: "same store: defragmentation", Note: probes, Run: (*Round).defragment},
		},
	}
}

func itself(i int) int { return i }

func (r *Round) usual() int { return r.N(usualKeys, 10) / 10 * 10 }

func putsDuringLists(r *Round) (report.Sample, error) {
	var ended atomic.Bool
	listed := make(chan error, 1)
	begin := time.Now()
	go func() {
		defer ended.Store(true)
		var err error
		for i := 0; i < usualLists && err == nil; i++ {
			err = r.listAll("/etcdserverpb.KV/Range", false, r.usual())
		}
		listed <- err
	}()
	sample, err := r.withPool(1, func(p *pool) (_ report.Sample, err error) {
		for err == nil && (len(p.latencies) == 0 || !ended.Load()) {
			err = lonePut(p)
		}
		return percentiles(p.latencies), err
	})
	if err := errors.Join(err, <-listed); err != nil {
		return nil, err
	}
	sample["time_s"] = time.Since(begin).Seconds() / usualLists
	return sample, nil
}

// defragment does what `etcdctl defrag` does, while probes put and get.
func (r *Round) defragment() (report.Sample, error) {
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return r.withProbes(func() error {
		ctx, cancel := context.WithTimeout(r.ctx, 3*time.Minute)
		defer cancel()
		_, err := client.Defragment(ctx, r.endpoints()[0])
		return err
	})
}
