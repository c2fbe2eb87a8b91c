package main

import (
	"context"
	"fmt"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

const (
	sharedSecs        = 5
	largePutBytes     = 1000000
	largePutsPerSec   = 20
	listedKeys        = 2000
	listedValueBytes  = 10000
	largeListsPerSec  = 4
	listedKeysPrefix  = "listed/"
	sharedRequestNote = "A small get and a small put are due every 5 ms. The baseline sends them at the same time on a second connection."
)

// sharedConnection measures head-of-line blocking. kube-apiserver sends requests of all sizes through a few connections.
func sharedConnection() Scenario {
	return Scenario{
		ID: "shared-connection", Members: 1,
		Setup: func(r *Round) error {
			if err := warmUp(r); err != nil {
				return err
			}
			return r.putMany(r.N(listedKeys, 1), 10, 16, itself, func(i int) string { return fmt.Sprint(listedKeysPrefix, i) }, listedValueBytes)
		},
		Workloads: []Workload{
			{ID: "shared-lists", Title: "small requests on one connection with 4 LISTs of 20 MB a second", Note: sharedRequestNote, Run: besideLists},
			{ID: "shared-large-puts", Title: "small requests on one connection with 20 puts of 1 MB a second", Note: sharedRequestNote, Run: besideLargePuts},
		},
	}
}

func besideLists(r *Round) (report.Sample, error) {
	return r.smallRequestsBeside(largeListsPerSec, func(ctx context.Context, c *client, _ int) error {
		response, err := c.Get(ctx, listedKeysPrefix, clientv3.WithPrefix())
		if want := r.N(listedKeys, 1); err == nil && len(response.Kvs) != want {
			return fmt.Errorf("a LIST returned %d keys instead of %d", len(response.Kvs), want)
		}
		return err
	})
}

func besideLargePuts(r *Round) (report.Sample, error) {
	return r.smallRequestsBeside(largePutsPerSec, func(ctx context.Context, c *client, _ int) error {
		_, err := c.Put(ctx, "large", c.value(largePutBytes))
		return err
	})
}

// smallRequestsBeside sends one large request at a time at a fixed rate, and measures small ones on its connection and on another.
// Both kinds of small request compete for the same cores and disk, so the difference between them is due to the connection.
func (r *Round) smallRequestsBeside(rate int, large request) (report.Sample, error) {
	separate, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer separate.Close()
	if _, err := separate.Get(r.ctx, rangeKey); err != nil { // completes the handshake
		return nil, err
	}
	return r.withPool(1, func(p *pool) (report.Sample, error) {
		shared := p.clients[0].Client
		value := p.clients[0].value(valueSize)
		get := func(c *clientv3.Client) func(context.Context, int) error {
			return func(ctx context.Context, i int) error { return getOne()(ctx, &client{Client: c}, i) }
		}
		put := func(c *clientv3.Client) func(context.Context, int) error {
			return func(ctx context.Context, i int) error {
				_, err := c.Put(ctx, smallKey(i), value)
				return err
			}
		}
		ctx, stop := context.WithCancel(p.ctx)
		defer stop()
		var mu sync.Mutex
		var probes sync.WaitGroup
		sample, failed := report.Sample{}, 0
		for metric, call := range map[string]func(context.Context, int) error{
			"get_p99_ms": get(shared), "put_p99_ms": put(shared), "plain_get_p99_ms": get(separate), "plain_put_p99_ms": put(separate),
		} {
			probes.Go(func() {
				seen := load.PacedCalls(ctx, probePace, call)
				mu.Lock()
				defer mu.Unlock()
				sample[metric] = seen.P99
				failed += seen.Errors
			})
		}
		// One more request ends the interval of the last one.
		err := p.run(max(int(r.env.Scale*sharedSecs*float64(rate)), 1)+1, r.pacer(rate, 1), large)
		stop()
		probes.Wait()
		if err == nil && failed > 0 {
			err = fmt.Errorf("%d small requests failed", failed)
		}
		sample["paced_rate"] = float64(len(p.latencies)-1) / p.elapsed.Seconds()
		sample["time_s"] = report.Median(p.latencies) / 1000
		return sample, err
	})
}
