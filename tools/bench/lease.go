package main

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/report"
)

const (
	manyLeases     = 200000
	trialLeases    = 2000
	expiryWatched  = 12 * time.Second
	leaseKeyPrefix = "leased/"
)

// leasing measures a very large number of leases.
func leasing() Scenario {
	return Scenario{ID: "leasing", Long: true, Members: 1, Setup: warmUp, Workloads: []Workload{
		{ID: "lease-grant", Title: "grant of 200,000 leases, one key each", Note: "64 clients grant the leases, and transactions of 100 operations put the keys. Memory is per lease with its key.", Run: grantLeases},
		{ID: "lease-restart", Title: "restart after kill -9 with 200,000 leases, until the first linearizable get", Needs: "lease-grant", Run: restartLeases},
		{ID: "lease-expiry", Title: "simultaneous expiry of 200,000 leases", Needs: "lease-restart", Note: fmt.Sprintf("Leases revoked per second during the first %v. A concurrent probe sends a put and a get every 5 ms.", expiryWatched), Run: expireLeases},
	}}
}

func keepAlives(clients int) smallLoad {
	return smallLoad{fmt.Sprint("keep-alive-", clients), "lease keep-alive", renew, clients, 60000, 5000}
}

// renew renews the client's lease over a stream that stays open. The first call creates both.
func renew(ctx context.Context, c *client, _ int) error {
	if c.renewals == nil {
		lease, err := c.Grant(ctx, 3600)
		if err != nil {
			return err
		}
		c.lease = int64(lease.ID)
		if c.renewals, err = pb.NewLeaseClient(c.ActiveConnection()).LeaseKeepAlive(c.Ctx()); err != nil {
			return err
		}
	}
	if err := c.renewals.Send(&pb.LeaseKeepAliveRequest{ID: c.lease}); err != nil {
		return err
	}
	_, err := c.renewals.Recv()
	return err
}

func (r *Round) leases() int { return r.N(manyLeases, 100) / 100 * 100 }

func grantLeases(r *Round) (report.Sample, error) {
	n := r.leases()
	trial := make([]clientv3.LeaseID, min(trialLeases, n))
	begin := time.Now()
	if err := r.grant(trial, 3600); err != nil {
		return nil, err
	}
	r.leaseTTL = ttlFor(n, len(trial), time.Since(begin))
	before, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	ids := make([]clientv3.LeaseID, n)
	begin = time.Now()
	sample, err := r.Cost(func() (float64, error) { return float64(n), r.grant(ids, int64(r.leaseTTL.Seconds())) })
	if err != nil {
		return nil, err
	}
	sample["rate"] = float64(n) / time.Since(begin).Seconds()
	if err := r.attach(ids); err != nil {
		return nil, err
	}
	sleep(r.ctx, time.Second)
	after, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	sample["lease_b"] = float64(after.ResidentByte-before.ResidentByte) / float64(n)
	return sample, nil
}

// ttlFor returns a TTL that is long enough to grant n leases with their keys, at the pace of a trial. It isn't longer, because the
// benchmark waits for its end later.
func ttlFor(n, trial int, took time.Duration) time.Duration {
	return (15*time.Second + 2*took*time.Duration(n)/time.Duration(trial)).Round(time.Second)
}

// grant creates leases by many callers, and stores their ids in ids.
func (r *Round) grant(ids []clientv3.LeaseID, ttl int64) error {
	return r.send(len(ids), 64, func(ctx context.Context, c *client, i int) error {
		granted, err := c.Grant(ctx, ttl)
		if err == nil {
			ids[i] = granted.ID
		}
		return err
	})
}

func (r *Round) attach(ids []clientv3.LeaseID) error {
	return r.send(len(ids)/100, 1, inBatches(len(ids), 100, func(_ *client, i int) clientv3.Op {
		return clientv3.OpPut(fmt.Sprintf("%s%06d", leaseKeyPrefix, i), "x", clientv3.WithLease(ids[i]))
	}))
}

func restartLeases(r *Round) (report.Sample, error) {
	r.cluster.Kill9()
	if err := r.start(); err != nil {
		return nil, err
	}
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	leases, err := client.Leases(r.ctx)
	if err != nil {
		return nil, err
	}
	if want := r.leases(); len(leases.Leases) < want { // leases of the keep-alive workloads may still exist, too
		return nil, fmt.Errorf("%d leases after the restart instead of %d", len(leases.Leases), want)
	}
	return r.boot, nil
}

// expireLeases waits until the leases, which the restart has extended, expire together, and measures the first seconds.
func expireLeases(r *Round) (report.Sample, error) {
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(r.ctx, 2*r.leaseTTL+time.Minute)
	defer cancel()
	left := func() (int64, error) {
		count, err := client.Get(ctx, leaseKeyPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return 0, err
		}
		return count.Count, nil
	}
	all, begun := int64(r.leases()), int64(0)
	for begun = all; begun == all; sleep(ctx, 100*time.Millisecond) {
		if begun, err = left(); err != nil {
			return nil, fmt.Errorf("waiting for the first to expire: %w", err)
		}
	}
	begin := time.Now()
	var rest int64
	sample, err := r.withProbes(func() error {
		for rest = 1; rest > 0 && time.Since(begin) < expiryWatched; sleep(ctx, 100*time.Millisecond) {
			if rest, err = left(); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	revoked := float64(begun - rest)
	return report.Sample{
		"rate": revoked / sample["time_s"], "cpu_ms": 1e6 * sample["cpu_s"] / max(revoked, 1), "put_p99_ms": sample["put_p99_ms"],
		"put_max_ms": sample["put_max_ms"], "get_max_ms": sample["get_max_ms"], "errors": sample["errors"], "peak_mib": sample["peak_mib"],
	}, nil
}
