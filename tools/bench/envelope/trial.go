package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	grpcstatus "google.golang.org/grpc/status"
)

const (
	// requestTimeout is longer than the servers' own, so that they decide when a request fails.
	requestTimeout = 20 * time.Second
	pollInterval   = 100 * ms
	// failedPhasesMax ends a trial early, because each failure may take a whole phase timeout.
	failedPhasesMax = 3
)

// server is one of the two programs that are compared.
type server struct {
	name   string
	binary string
	// firstTerm is the Raft term after one election. Raft libraries don't start counting at the same number.
	firstTerm uint64
}

// elections counts Raft terms by their cause.
type elections struct {
	founding   int // until the first leader is where the cell wants it, less one requested transfer
	failover   int // from the kill of the leader until the next acknowledged write
	unprovoked int // all others
}

func (e elections) total() int { return e.founding + e.failover + e.unprovoked }

// result is what one server did in one trial.
type result struct {
	passed       []string // names of phases
	failed       []failure
	violations   []string // what must never happen, whatever the other server does
	elections    elections
	failoverSecs map[string][]float64 // by phase
	writeMs      []float64            // small writes through the leader
}

type failure struct{ phase, reason string }

func (r *result) worked(phase string) bool { return slices.Contains(r.passed, phase) }

// trial is one run of all phases on a new cluster.
type trial struct {
	*cluster
	cell     cell
	log      *log.Logger
	term     uint64  // the highest term seen
	counted  uint64  // terms up to this one are counted in result.elections
	bursts   *bursts // the load of a cell with a fault
	largeErr error   // the first failed response to a large write

	mu     sync.Mutex // guards the rest against concurrent requests
	result result
	random *rand.Rand
	keys   int
	acked  map[string][]byte // every acknowledged write; no key is written with two values
}

// runTrial runs the phases. An error means that the testbed failed or ctx was cancelled, not that the server failed.
func runTrial(ctx context.Context, s server, c cell, dir string, seed uint64, logger *log.Logger) (*result, error) {
	cl, err := newCluster(s.binary, 3, c, dir, seed)
	if err != nil {
		return nil, err
	}
	if err := cl.startAll(); err != nil {
		return nil, errors.Join(err, cl.close())
	}
	t := &trial{cluster: cl, cell: c, log: logger, counted: s.firstTerm - 1, random: rand.New(rand.NewPCG(seed, 0)), acked: map[string][]byte{}}
	t.result.failoverSecs = map[string][]float64{}
	for _, p := range c.phases() {
		// The last phase looks for lost writes, which matters most after failures.
		if ctx.Err() != nil || (len(t.result.failed) >= failedPhasesMax && p.name != phaseVerify) {
			continue
		}
		if !t.runPhase(ctx, p) && p.name == phaseFound {
			break
		}
	}
	for _, m := range cl.members {
		t.reportCrash(m)
	}
	return &t.result, errors.Join(ctx.Err(), cl.close())
}

func (t *trial) runPhase(ctx context.Context, p phase) bool {
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, t.cell.phaseTimeout())
	defer cancel()
	err := p.run(t, limited)
	_, _ = t.agreedLeader(ctx) // for the term
	counter := &t.result.elections.unprovoked
	switch p.name {
	case phaseFound, phasePlace:
		counter = &t.result.elections.founding
	case phaseFailover, phaseSilentLoss, phaseFault, phaseLoseOne:
		counter = &t.result.elections.failover
	}
	t.countTerms(counter)
	if err != nil {
		t.result.failed = append(t.result.failed, failure{p.name, err.Error()})
		t.log.Printf("%s FAILED after %.1f s in term %d: %v", p.name, time.Since(began).Seconds(), t.term, err)
		return false
	}
	t.result.passed = append(t.result.passed, p.name)
	t.log.Printf("%s worked in %.1f s, term %d", p.name, time.Since(began).Seconds(), t.term)
	return true
}

// countTerms adds the terms that are not counted yet to the counter.
func (t *trial) countTerms(counter *int) {
	if t.term > t.counted {
		*counter += int(t.term - t.counted)
		t.counted = t.term
	}
}

func (t *trial) violation(format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.result.violations = append(t.result.violations, err.Error())
	return err
}

func (t *trial) reportCrash(m *member) {
	if err := m.crashed(); err != nil {
		_ = t.violation("%v", err)
	}
}

// kill kills a member without hiding that it had crashed before.
func (t *trial) kill(m *member) {
	t.reportCrash(m)
	m.kill()
}

// agreedLeader returns the leader if all running members name the same running member. It records the highest term.
func (t *trial) agreedLeader(ctx context.Context) (leader *member, err error) {
	var named []uint64
	for _, m := range t.running() {
		status, statusErr := m.status(ctx)
		if statusErr != nil {
			err = fmt.Errorf("no leader is known: %s reports no status (%v)", m.name, grpcstatus.Code(statusErr))
			continue
		}
		t.term = max(t.term, status.RaftTerm)
		named = append(named, status.Leader)
		if status.Leader == status.GetHeader().GetMemberId() {
			leader = m
		}
	}
	if err == nil && (leader == nil || len(slices.Compact(named)) > 1) {
		err = errors.New("the members agree on no leader")
	}
	return leader, err
}

// roles waits for a leader, and returns it and the first running follower.
func (t *trial) roles(ctx context.Context) (leader, follower *member, err error) {
	err = retry(ctx, func(ctx context.Context) (err error) {
		leader, err = t.agreedLeader(ctx)
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	running := t.running()
	return leader, running[slices.IndexFunc(running, func(m *member) bool { return m != leader })], nil
}

// newPut returns a write of a new key with an incompressible value.
func (t *trial) newPut(size int) *pb.PutRequest {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.keys++
	value := make([]byte, size)
	for i := range value {
		value[i] = byte(t.random.Uint32())
	}
	return &pb.PutRequest{Key: fmt.Appendf(nil, "%s%06d", keyPrefix, t.keys), Value: value}
}

// putOnce sends a write once, and records it if it is acknowledged.
func (t *trial) putOnce(ctx context.Context, m *member, put *pb.PutRequest) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	began := time.Now()
	if _, err := m.kv.Put(ctx, put); err != nil {
		return fmt.Errorf("put on %s: %w", m.name, err)
	}
	if took, least := time.Since(began), t.cell.fastestCommit(); took < least {
		// The server didn't wait for a quorum's disks, or it syncs in a way that the testbed doesn't delay.
		_ = t.violation("%s acknowledged a write after %v, but a quorum needs %v to make it durable", m.name, took, least)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.acked[string(put.Key)] = put.Value
	return nil
}

// write writes a new small key, retrying until it is acknowledged, and returns the key.
func (t *trial) write(ctx context.Context, m *member) ([]byte, error) {
	put := t.newPut(smallBytes)
	return put.Key, retry(ctx, func(ctx context.Context) error { return t.putOnce(ctx, m, put) })
}

// exists returns whether a linearizable read finds the key, retrying until the member responds.
func exists(ctx context.Context, m *member, key []byte) (found bool, err error) {
	err = retry(ctx, func(ctx context.Context) error {
		response, err := m.kv.Range(ctx, &pb.RangeRequest{Key: key, CountOnly: true})
		if err != nil {
			return fmt.Errorf("read on %s: %w", m.name, err)
		}
		found = response.Count > 0
		return nil
	})
	return found, err
}

// retry calls attempt until it succeeds or ctx ends, and then returns the last error that the end of ctx didn't cause.
func retry(ctx context.Context, attempt func(context.Context) error) (last error) {
	for {
		limited, cancel := context.WithTimeout(ctx, requestTimeout)
		err := attempt(limited)
		cancel()
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if pause(ctx, pollInterval) != nil {
			return last
		}
	}
}

func pause(ctx context.Context, duration time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(duration):
		return nil
	}
}

// calibrate checks that the binary runs, and finds its firstTerm by starting a cluster of one, which needs exactly one election.
func (s *server) calibrate(ctx context.Context, dir string) error {
	cl, err := newCluster(s.binary, 1, cell{}, dir, 0)
	if err != nil {
		return err
	}
	if err = cl.startAll(); err == nil {
		m := cl.members[0]
		ctx, cancel := context.WithTimeout(ctx, cell{}.phaseTimeout())
		defer cancel()
		err = retry(ctx, func(ctx context.Context) error {
			if m.crashed() != nil {
				return nil
			}
			response, err := m.kv.Put(ctx, &pb.PutRequest{Key: []byte(keyPrefix)})
			s.firstTerm = response.GetHeader().GetRaftTerm()
			return err
		})
		err = errors.Join(err, m.crashed())
	}
	return errors.Join(err, cl.close())
}
