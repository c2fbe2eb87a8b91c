package main

import (
	"context"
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
