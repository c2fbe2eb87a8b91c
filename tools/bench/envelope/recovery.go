package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"rusd/tools/bench/envelope/testbed"
)

const (
	staleTime = 8 * time.Second
	// stallTime is longer than any request waits in either server.
	stallTime = 13 * time.Second
	// settleTime is how long after the first write that follows a fault the cluster may still fail requests.
	settleTime = 10 * time.Second
	// A burst takes a fraction of its interval, which is shorter than the servers' request timeout.
	burstInterval            = 5 * time.Second
	burstWrites, burstBytes  = 30, 300_000
	observedBursts           = 4
	phaseFault, phaseLoseOne = "fault", "lose-one"
)

// fault is an event from which a cluster must return to full service.
type fault struct {
	text      string
	needsDNS  bool
	burstSize int // of each value, if not smallBytes
	inject    func(*trial, context.Context) error
}

var (
	swappedRecords  = &fault{text: "restart with swapped DNS records for 8 s", needsDNS: true, inject: (*trial).swapRecords}
	droppingAddress = &fault{text: "restart; each name's first address drops packets", needsDNS: true, inject: (*trial).addDroppingAddress}
	silentServer    = &fault{text: "a follower restarts; the first name server is silent", needsDNS: true, inject: (*trial).silenceNameServer}
	stalledQuorum   = &fault{text: "both followers pause for 13 s under bursts", burstSize: burstBytes, inject: (*trial).stall}
)

// recoveryPhases replace the usual ones in a cell with a fault.
var recoveryPhases = []phase{
	{phaseFound, (*trial).found},
	{phaseFault, (*trial).fault},
	{"service", (*trial).fullService},
	{phaseLoseOne, (*trial).loseLeader},
	{phaseVerify, (*trial).verify},
}

func hostName(member int) string { return fmt.Sprintf("m%d.test", member+1) }

// records gives each member's name the addresses that it gets from the function.
func records(size int, addresses func(member int) []net.IP) testbed.Records {
	all := testbed.Records{}
	for member := range size {
		all[hostName(member)] = addresses(member)
	}
	return all
}

func rightAddress(member int) []net.IP { return []net.IP{testbed.Address(member)} }

// fault injects the cell's fault, and waits for a write through each member. The bursts of a client run meanwhile, and go on until the
// next phase ends, because a state that renews itself needs requests that keep it alive.
func (t *trial) fault(ctx context.Context) error {
	if err := t.startBursts(); err != nil {
		return err
	}
	if err := t.cell.fault.inject(t, ctx); err != nil {
		return err
	}
	return t.found(ctx)
}

func (t *trial) restartAll() error {
	for _, m := range t.members {
		t.kill(m)
	}
	return t.startAll()
}

func (t *trial) swapRecords(ctx context.Context) error {
	size := len(t.members)
	t.names.Set(records(size, func(member int) []net.IP { return rightAddress((member + 1) % size) }))
	defer t.names.Set(records(size, rightAddress))
	return errors.Join(t.restartAll(), pause(ctx, staleTime))
}

func (t *trial) addDroppingAddress(context.Context) error {
	t.names.Set(records(len(t.members), func(member int) []net.IP { return []net.IP{testbed.DroppingAddress, testbed.Address(member)} }))
	return t.restartAll()
}

func (t *trial) silenceNameServer(ctx context.Context) error {
	_, follower, err := t.roles(ctx)
	// Go's resolver reads its configuration again after five seconds.
	if err = errors.Join(err, t.names.SilenceFirstServer(true), pause(ctx, 6*time.Second)); err != nil {
		return err
	}
	t.kill(follower)
	return t.startAll()
}

func (t *trial) stall(ctx context.Context) error {
	leader, _, err := t.roles(ctx)
	if err != nil {
		return err
	}
	signalFollowers := func(signal syscall.Signal) (err error) {
		for _, m := range t.members {
			if m != leader {
				err = errors.Join(err, m.process.Process.Signal(signal))
			}
		}
		return err
	}
	return errors.Join(signalFollowers(syscall.SIGSTOP), pause(ctx, stallTime), signalFollowers(syscall.SIGCONT))
}

// bursts is the load of etcd's own client, which has all endpoints and its usual retries.
type bursts struct {
	client *clientv3.Client
	cancel context.CancelFunc
	done   sync.WaitGroup

	mu      sync.Mutex
	results []burstResult
}

type burstResult struct {
	began time.Time
	err   error
}

func (t *trial) startBursts() error {
	var endpoints []string
	for _, m := range t.members {
		endpoints = append(endpoints, m.name+":2379")
	}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return t.members[slices.Index(endpoints, address)].host.Dial(ctx, clientAddress)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	b := &bursts{client: client, cancel: cancel}
	t.bursts = b
	value := strings.Repeat("x", max(t.cell.fault.burstSize, smallBytes))
	b.done.Go(func() {
		for ok := true; ok; ok = pause(ctx, burstInterval) == nil {
			for number := range burstWrites {
				b.done.Go(func() { b.put(ctx, fmt.Sprint("burst/", number), value) })
			}
		}
	})
	return nil
}

func (b *bursts) put(ctx context.Context, key, value string) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	began := time.Now()
	_, err := b.client.Put(ctx, key, value)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.results = append(b.results, burstResult{began, err})
}

// since returns the results of the writes that began after the time.
func (b *bursts) since(after time.Time) []burstResult {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(b.results), func(r burstResult) bool { return r.began.Before(after) })
}

// fullService demands that no write of several bursts fails, and that no alarm remains.
func (t *trial) fullService(ctx context.Context) error {
	b := t.bursts
	if b == nil {
		return errors.New("the client was not started")
	}
	defer func() {
		b.cancel()
		b.done.Wait()
		_ = b.client.Close()
	}()
	settled := time.Now().Add(settleTime)
	for len(b.since(settled)) < observedBursts*burstWrites {
		if err := pause(ctx, pollInterval); err != nil {
			return fmt.Errorf("the bursts do not finish: %w", err)
		}
	}
	results := b.since(settled)
	if failed := slices.DeleteFunc(slices.Clone(results), func(r burstResult) bool { return r.err == nil }); len(failed) > 0 {
		return fmt.Errorf("%d of %d writes failed: %w", len(failed), len(results), failed[0].err)
	}
	alarms, err := b.client.AlarmList(ctx)
	if err == nil && len(alarms.Alarms) > 0 {
		err = fmt.Errorf("alarms remain: %v", alarms.Alarms)
	}
	return err
}

// loseLeader shows that the other two members can reach each other.
func (t *trial) loseLeader(ctx context.Context) error {
	leader, follower, err := t.roles(ctx)
	if err != nil {
		return err
	}
	t.kill(leader)
	_, err = t.write(ctx, follower)
	return errors.Join(err, t.startAll())
}
