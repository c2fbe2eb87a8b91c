package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	keyPrefix, keyPrefixEnd = "key/", "key0"
	smallBytes              = 100
	// idleTime is ten default election timeouts.
	idleTime = 10 * time.Second
	// calmTime is the least time for which the cluster is undisturbed before a repeated failover.
	calmTime = 2 * time.Second
	// leaseTTLSecs is above the smallest TTL that the servers grant in any cell.
	leaseTTLSecs = 6
	// snapshotCount is the value of --snapshot-count: more entries than the phases before the kill write.
	snapshotCount = 100
)

const phaseFound, phasePlace, phaseFailover, phaseRejoin, phaseVerify = "found", "place", "failover", "rejoin", "verify"
const phaseSilentLoss = "silent-loss"

// phase is one step of a trial. Requests are retried until the phase times out, as a client would retry them.
type phase struct {
	name string
	run  func(*trial, context.Context) error
}

var phases = []phase{
	{phaseFound, (*trial).found},
	{phasePlace, (*trial).place},
	{"idle", (*trial).idle},
	{"small", (*trial).smallWrites},
	{"large", (*trial).largeWrites},
	{"large-ack", (*trial).largeWritesAcknowledged},
	{"read", (*trial).reads},
	{"lease", (*trial).keepAlives},
	{phaseFailover, (*trial).failover},
	{"snapshot", (*trial).snapshot},
	{phaseVerify, (*trial).verify},
}

// found waits for cluster bootstrap: until every member has acknowledged a write.
func (t *trial) found(ctx context.Context) error {
	if _, _, err := t.roles(ctx); err != nil {
		return err
	}
	for _, m := range t.members {
		if _, err := t.write(ctx, m); err != nil {
			return err
		}
	}
	return nil
}

// place transfers the leadership to or from the first member, if the cell's scope requires it.
func (t *trial) place(ctx context.Context) error {
	requested := false
	return retry(ctx, func(ctx context.Context) error {
		leader, err := t.agreedLeader(ctx)
		if err != nil {
			return err
		}
		var target *member
		switch first := t.members[0]; {
		case t.cell.scope == leaderOnly && leader != first:
			target = first
		case t.cell.scope == followerOnly && leader == first:
			target = t.members[1]
		default:
			if requested {
				t.counted++ // the term of the transfer is not the server's fault
			}
			return nil
		}
		status, err := target.status(ctx)
		if err != nil {
			return err
		}
		requested = true
		_, err = pb.NewMaintenanceClient(leader.conn).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: status.GetHeader().GetMemberId()})
		return cmp.Or(err, fmt.Errorf("%s doesn't stay the leader", target.name)) // the next attempt checks the outcome
	})
}

// idle sends nothing, so that only heartbeats keep the leader in place.
func (t *trial) idle(ctx context.Context) error {
	if err := pause(ctx, idleTime); err != nil {
		return err
	}
	_, _, err := t.roles(ctx)
	return err
}

// smallWrites writes one key after the other, through the leader and through a follower.
func (t *trial) smallWrites(ctx context.Context) error {
	leader, follower, err := t.roles(ctx)
	if err != nil {
		return err
	}
	for _, m := range []*member{leader, leader, follower, leader, leader, follower, leader} {
		began := time.Now()
		if _, err := t.write(ctx, m); err != nil {
			return err
		}
		if m == leader {
			t.result.writeMs = append(t.result.writeMs, time.Since(began).Seconds()*1000)
		}
	}
	return nil
}

// largeWrites commits one large value through the leader and one through a follower. On a narrow link the request times out before the value
// is replicated, and repeating it at once would only congest the link. So a small write follows it through the log, and the large one is
// repeated only if it is still missing then.
func (t *trial) largeWrites(ctx context.Context) (err error) {
	defer func() { t.largeErr = cmp.Or(t.largeErr, err) }()
	leader, follower, err := t.roles(ctx)
	if err != nil {
		return err
	}
	for _, m := range []*member{leader, follower} {
		put := t.newPut(t.cell.largeBytes())
		for committed := false; !committed; {
			putErr := t.putOnce(ctx, m, put)
			t.largeErr = cmp.Or(t.largeErr, putErr)
			if _, err := t.write(ctx, m); err != nil {
				return fmt.Errorf("after a large write: %w", err)
			}
			if committed, err = exists(ctx, m, put.Key); err != nil {
				return cmp.Or(putErr, err)
			}
		}
	}
	return nil
}

// largeWritesAcknowledged requires that the large writes were not only committed, but acknowledged at the first attempt.
func (t *trial) largeWritesAcknowledged(context.Context) error { return t.largeErr }

// reads requires that a linearizable read on any member sees the write that was just acknowledged.
func (t *trial) reads(ctx context.Context) error {
	leader, _, err := t.roles(ctx)
	if err != nil {
		return err
	}
	for range 3 {
		key, err := t.write(ctx, leader)
		if err != nil {
			return err
		}
		err = concurrently(len(t.members), func(i int) error {
			found, err := exists(ctx, t.members[i], key)
			if err == nil && !found {
				return t.violation("stale read: %s doesn't have the acknowledged %s", t.members[i].name, key)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// keepAlives renews one lease through the leader and one through a follower, for twice their TTL.
func (t *trial) keepAlives(ctx context.Context) error {
	leader, follower, err := t.roles(ctx)
	if err != nil {
		return err
	}
	return concurrently(2, func(i int) error { return keepAlive(ctx, []*member{leader, follower}[i]) })
}

func keepAlive(ctx context.Context, m *member) error {
	client := pb.NewLeaseClient(m.conn)
	var lease *pb.LeaseGrantResponse
	err := retry(ctx, func(ctx context.Context) (err error) {
		lease, err = client.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: leaseTTLSecs})
		return err
	})
	for end := time.Now().Add(2 * leaseTTLSecs * time.Second); err == nil; {
		var renewed *pb.LeaseKeepAliveResponse
		err = retry(ctx, func(ctx context.Context) error {
			stream, err := client.LeaseKeepAlive(ctx)
			if err == nil {
				_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}) // Recv returns the cause of a failure
				renewed, err = stream.Recv()
			}
			return err
		})
		switch {
		case err != nil:
		case renewed.TTL <= 0:
			err = rpctypes.ErrLeaseNotFound
		case time.Now().After(end):
			return nil
		default:
			err = pause(ctx, leaseTTLSecs*time.Second/3) // as etcd's client does
		}
	}
	return fmt.Errorf("lease on %s: %w", m.name, err)
}

func (t *trial) failover(ctx context.Context) error { return t.replaceLeader(ctx, phaseFailover) }

// silentLoss is like a power cut: not even the end of a connection tells the others that the leader is gone.
func (t *trial) silentLoss(ctx context.Context) error { return t.replaceLeader(ctx, phaseSilentLoss) }

// attemptInterval is the resolution of a failover time. It grows, so that the waiting writes do not become a load of their own.
func (c cell) attemptInterval(elapsed time.Duration) time.Duration {
	if !c.failoverOnly {
		return pollInterval
	}
	return max(20*ms, elapsed/50)
}

// replaceLeader kills the leader, and measures the time until a write is acknowledged. The attempts overlap, because a member may hold a write
// that it forwarded to the dead leader until the request times out.
func (t *trial) replaceLeader(ctx context.Context, phase string) error {
	leader, _, err := t.roles(ctx)
	t.countTerms(&t.result.elections.unprovoked)
	if err != nil {
		return err
	}
	killed := time.Now()
	leader.host.Silence(phase == phaseSilentLoss)
	defer leader.host.Silence(false)
	t.kill(leader)
	attempts, stop := context.WithCancel(ctx)
	defer stop()
	var first sync.Once
	var took time.Duration
	var pending sync.WaitGroup
	for i, survivors := 0, t.running(); pause(attempts, t.cell.attemptInterval(time.Since(killed))) == nil; i++ {
		pending.Go(func() {
			if t.putOnce(attempts, survivors[i%len(survivors)], t.newPut(smallBytes)) == nil {
				first.Do(func() { took = time.Since(killed) })
				stop()
			}
		})
	}
	pending.Wait()
	if took == 0 {
		return errors.New("no write was acknowledged after the leader was killed")
	}
	t.result.failoverSecs[phase] = append(t.result.failoverSecs[phase], took.Seconds())
	return nil
}

// rejoin restarts the killed member, and waits until all members serve.
func (t *trial) rejoin(ctx context.Context) error {
	if err := t.restart(ctx); err != nil {
		return err
	}
	return concurrently(len(t.members), func(i int) error {
		_, err := t.write(ctx, t.members[i])
		return err
	})
}

// restart waits until the killed member knows the leader. Its start needs dozens of syncs, which a run that only times failovers does not delay.
func (t *trial) restart(ctx context.Context) error {
	for i, m := range t.members {
		if m.process == nil && t.cell.failoverOnly {
			m.host.SetFsync(0)
			defer m.host.SetFsync(t.cell.limits(i).Fsync)
		}
	}
	if err := t.startAll(); err != nil {
		return err
	}
	_, _, err := t.roles(ctx)
	return err
}

// calm lets the leader establish itself. The pause is random, so that the next kill has no fixed distance from a heartbeat.
func (t *trial) calm(ctx context.Context) error {
	t.mu.Lock()
	extra := time.Duration(t.random.Int64N(int64(time.Second)))
	t.mu.Unlock()
	return pause(ctx, calmTime+extra)
}

// snapshot writes until the log that the killed member needs is purged, restarts that member, and waits until it has caught up. Servers purge
// in the background, so if the member's metrics show no snapshot, it is killed again and stays away for longer.
func (t *trial) snapshot(ctx context.Context) error {
	var lagging *member
	for _, m := range t.members {
		if m.process == nil {
			lagging = m
		}
	}
	if lagging == nil {
		return errors.New("no member was killed")
	}
	for batches := 3; ; batches *= 2 {
		leader, _, err := t.roles(ctx)
		for i := 0; i < batches && err == nil; i++ {
			err = concurrently(snapshotCount+1, func(int) error {
				_, err := t.write(ctx, leader)
				return err
			})
			err = cmp.Or(err, pause(ctx, 500*ms))
		}
		if err != nil {
			return err
		}
		if err := lagging.start(); err != nil {
			return err
		}
		if _, err := exists(ctx, lagging, []byte(keyPrefix)); err != nil {
			return fmt.Errorf("catching up: %w", err)
		}
		var received bool
		err = retry(ctx, func(ctx context.Context) (err error) {
			received, err = lagging.receivedSnapshot(ctx)
			return err
		})
		if err != nil || received {
			return err
		}
		t.log.Printf("%s caught up without a snapshot", lagging.name)
		t.kill(lagging)
	}
}

// verify requires that every member has every acknowledged write.
func (t *trial) verify(ctx context.Context) error {
	if err := t.startAll(); err != nil {
		return err
	}
	return concurrently(len(t.members), func(i int) error {
		m := t.members[i]
		var response *pb.RangeResponse
		err := retry(ctx, func(ctx context.Context) (err error) {
			response, err = m.kv.Range(ctx, &pb.RangeRequest{Key: []byte(keyPrefix), RangeEnd: []byte(keyPrefixEnd)})
			return err
		})
		if err != nil {
			return fmt.Errorf("read on %s: %w", m.name, err)
		}
		if lost := lostWrites(t.acked, response); lost > 0 {
			return t.violation("%s has lost %d of %d acknowledged writes", m.name, lost, len(t.acked))
		}
		return nil
	})
}

// lostWrites counts the acknowledged writes that the response lacks or has with another value.
func lostWrites(acked map[string][]byte, response *pb.RangeResponse) int {
	lost := len(acked)
	for _, kv := range response.Kvs {
		if value, ok := acked[string(kv.Key)]; ok && bytes.Equal(value, kv.Value) {
			lost--
		}
	}
	return lost
}

// concurrently calls f with 0 to n-1 at the same time, and returns the first of the errors.
func concurrently(n int, f func(i int) error) error {
	errs := make([]error, n)
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { errs[i] = f(i) })
	}
	all.Wait()
	return cmp.Or(errs...)
}
