package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/load"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

const (
	joinKeys  = 1000000
	joinValue = 1000
)

// joining measures how an empty member joins a cluster that holds 1 GB.
func joining() Scenario {
	return Scenario{
		ID: "joining", Long: true, Members: 3, Flags: []string{"--quota-backend-bytes=8589934592"},
		Prepare: func(r *Round) error {
			// The transactions are small, so there are enough entries that the new member needs a snapshot, as in a cluster that has run
			// for a while.
			return r.putMany(r.joinKeys(), 20, fillers, func(i int) int { return i }, joinName, joinValue)
		},
		Workloads: []Workload{{
			ID: "join", Title: "new member joins a 3-member cluster with 1 GB: add as learner, start, promote, first linearizable get",
			Note: "Timed from the start of the new member's process. A probe sends a put every 5 ms, before and during the workload.", Run: join,
		}},
	}
}

func (r *Round) joinKeys() int { return r.N(joinKeys, 1) / 20 * 20 }

func joinName(i int) string { return fmt.Sprintf("join/%08d", i) }

func join(r *Round) (report.Sample, error) {
	client, err := r.Client(r.cluster.Members[0].ClientURL)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(r.ctx, 3*time.Minute)
	defer cancel()
	idle, err := r.withProbes(func() error { sleep(ctx, 3*time.Second); return nil })
	if err != nil {
		return nil, err
	}
	seat, err := r.cluster.AddSeat()
	if err != nil {
		return nil, err
	}
	id, err := addLearner(ctx, client, seat.PeerURL)
	if err != nil {
		return nil, err
	}
	sample, err := r.withProbes(func() error { return r.launchLearner(ctx, client, seat, id) })
	if err != nil {
		return nil, err
	}
	if err := joined(ctx, seat.ClientURL, r.joinKeys()); err != nil {
		return nil, err
	}
	sample["idle_put_p99_ms"], sample["idle_put_max_ms"] = idle["put_p99_ms"], idle["put_max_ms"]
	delete(sample, "extra_mib")
	return sample, nil
}

// launchLearner starts a learner that was added, promotes it, and waits for its first linearizable get.
func (r *Round) launchLearner(ctx context.Context, client *clientv3.Client, seat *proc.Member, id uint64) error {
	if err := r.cluster.Launch(seat); err != nil {
		return err
	}
	if err := r.promote(ctx, client, id); err != nil {
		return err
	}
	return load.FirstGet(ctx, seat.ClientURL)
}

// addLearner retries while the cluster doesn't consider itself healthy, because members must have been connected for five seconds.
func addLearner(ctx context.Context, client *clientv3.Client, peerURL string) (uint64, error) {
	for {
		added, err := client.MemberAddAsLearner(ctx, []string{peerURL})
		switch {
		case err == nil:
			return added.Member.ID, nil
		case !errors.Is(err, rpctypes.ErrUnhealthy) || ctx.Err() != nil:
			return 0, fmt.Errorf("member add: %w", err)
		}
		sleep(ctx, 200*time.Millisecond)
	}
}

// promote retries until the learner has caught up.
func (r *Round) promote(ctx context.Context, client *clientv3.Client, id uint64) error {
	for {
		one, cancel := context.WithTimeout(ctx, load.CallTimeout)
		_, err := client.MemberPromote(one, id)
		cancel()
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("promote: %w", errors.Join(err, ctx.Err()))
		}
		if err := r.cluster.Check(); err != nil {
			return err
		}
		sleep(ctx, 20*time.Millisecond)
	}
}

// joined checks that the new member itself has all keys.
func joined(ctx context.Context, endpoint string, want int) error {
	client, err := load.Client(load.Credentials{}, endpoint)
	if err != nil {
		return err
	}
	defer client.Close()
	count, err := client.Get(ctx, "join/", clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithSerializable())
	if err != nil {
		return err
	}
	if count.Count != int64(want) {
		return fmt.Errorf("the new member has %d keys instead of %d", count.Count, want)
	}
	return nil
}
