package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/report"
)

const (
	churnKeys   = 200000
	churnRounds = 12
)

// space measures disk usage under repeated overwrites, the dominant write pattern in production.
func space() Scenario {
	return Scenario{
		ID: "space", Long: true, Members: 1, Flags: []string{"--quota-backend-bytes=8589934592"},
		Workloads: []Workload{
			{ID: "churn", Title: "200k keys of 50 + 512 B, overwritten twelve times: disk usage",
				Note: "Each pass overwrites the keys in a different random order, in transactions of 100, and then compacts all history. " +
					"Measured ten seconds later, once the directory size is stable.", Run: churn},
			{ID: "defrag", Title: "defragmentation after those overwrites", Needs: "churn",
				Note: "Equivalent to `etcdctl defrag`. A concurrent probe process sends a put and a get every 5 ms.", Run: defragmentChurned},
		},
	}
}

// incompressible measures the disk usage of values like those that kube-apiserver encrypts, which neither compression nor deltas shrink.
func incompressible() Scenario {
	const size, clients, fillRate, rate, compactions = 15000, 20, 1750, 630, 9
	run := func(r *Round, p *pool) (report.Sample, error) {
		keys := r.N(15000, clients)
		put := func(ctx context.Context, c *client, i int) error {
			_, err := c.Put(ctx, smallKey(i), c.value(size))
			return err
		}
		if err := p.run(keys, r.pacer(fillRate, clients), put); err != nil {
			return nil, err
		}
		period := r.N(4000, clients)
		pacer := r.pacer(rate, clients)
		begin := time.Now()
		var took time.Duration
		stop := r.cluster.SamplePeaks()
		sample, err := r.Cost(func() (float64, error) {
			for range compactions {
				err := p.run(period, pacer, func(ctx context.Context, c *client, _ int) error { return put(ctx, c, c.choose(keys)) })
				took = time.Since(begin)
				if err := errors.Join(err, r.compactAll(p.clients[0].Client)); err != nil {
					return 0, err
				}
			}
			return float64(compactions * period), r.settle(backgroundDelay)
		})
		peak := mib(stop().DiskBytes)
		live := mib(int64(keys * (len(smallKey(0)) + size)))
		return report.Sample{
			"paced_rate": float64(compactions*period) / took.Seconds(), "cpu_ms": sample["cpu_ms"], "written_b": sample["written_b"],
			"peak_disk_mib": peak, "logical_mib": live, "peak_per_live": peak / live,
		}, err
	}
	return Scenario{ID: "incompressible", Members: 1, Paired: true, Long: true, Flags: []string{largeQuota}, Workloads: []Workload{{
		ID: "incompressible", Title: "15,000 incompressible values of 15 KB, overwritten" + atRate(rate, clients),
		Note: "36,000 puts of random keys, with a physical compaction of all history after every 4,000.",
		Run: func(r *Round) (report.Sample, error) {
			return r.withPool(clients, func(p *pool) (report.Sample, error) { return run(r, p) })
		},
	}}}
}

func (r *Round) churned() int { return r.N(churnKeys, 100) / 100 * 100 }

func churn(r *Round) (report.Sample, error) {
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	n := r.churned()
	begin := time.Now()
	for i := range churnRounds {
		order := rand.New(rand.NewPCG(4, uint64(i))).Perm(n)
		if err := r.putMany(n, 100, 16, func(i int) int { return order[i] }, millionName, millionValue); err != nil {
			return nil, err
		}
		if err := r.compactAll(client); err != nil {
			return nil, err
		}
	}
	took := time.Since(begin)
	sample, err := r.diskOf(n)
	if err != nil {
		return nil, err
	}
	sample["time_s"] = took.Seconds()
	return sample, nil
}

func defragmentChurned(r *Round) (report.Sample, error) {
	sample, err := r.defragment()
	if err != nil {
		return nil, err
	}
	disk, err := r.diskOf(r.churned())
	if err != nil {
		return nil, err
	}
	sample["disk_mib"], sample["logical_mib"] = disk["disk_mib"], disk["logical_mib"]
	return sample, nil
}

// diskOf returns the directory size and the logical size, after a delay that lets background space reclamation start.
func (r *Round) diskOf(keys int) (report.Sample, error) {
	sleep(r.ctx, 10*time.Second)
	disk, err := r.cluster.WaitDiskSettled(r.ctx, time.Minute)
	if err != nil {
		return nil, err
	}
	return report.Sample{"disk_mib": mib(disk), "logical_mib": logicalMib(keys)}, nil
}

// compactAll compacts everything up to now, and returns when that is done.
func (r *Round) compactAll(client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(r.ctx, 3*time.Minute)
	defer cancel()
	now, err := client.Get(ctx, "none")
	if err != nil {
		return err
	}
	_, err = client.Compact(ctx, now.Header.Revision, clientv3.WithCompactPhysical())
	return err
}
