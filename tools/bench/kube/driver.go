package kube

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"rusd/tools/bench/load"
)

const (
	writers      = 64
	starting     = 16 // pods that a writer works on at a time
	eventsPerPod = 2
	podsPerNode  = 30
	// periods is the number of compaction intervals in a load. They are equal shares of the writes, not of the time, so that a faster
	// server doesn't have to keep more history.
	periods      = 6
	eventTTLSecs = 3600
	writeTimeout = 2 * time.Minute
	pollInterval = 20 * time.Millisecond
)

var anySize = grpc.MaxCallRecvMsgSize(math.MaxInt32)

// Config describes the objects and how they are read.
type Config struct {
	Seed      uint64
	Pods      int
	Versions  int     // writes per pod, including its creation
	Encrypted float64 // share of the objects whose values are incompressible
	PrevKV    bool    // watches request previous values
	PageSize  int
	Who       load.Credentials
	Retries   *atomic.Int64 // counts the requests that were repeated after a timeout
}

// Driver writes to one cluster, and remembers what it wrote. Its methods must not be called concurrently.
type Driver struct {
	*objects
	nodes     int // a multiple of writers, so that each node lease has one writer
	histories [resources]*history
	epoch     time.Time

	clients [resources]*clientv3.Client
	kv      [resources]pb.KVClient
	lease   int64
	pacer   *load.Pacer

	liveBytes atomic.Int64
	acked     [resources]atomic.Int64 // the highest revision of a write
}

// New prepares the templates. It does not connect.
func New(config Config) *Driver {
	d := &Driver{objects: newObjects(config), nodes: (config.Pods/podsPerNode/writers + 1) * writers, epoch: time.Now()}
	d.histories = [resources]*history{
		pods:   newHistory(config.Pods, config.Versions),
		events: newHistory(config.Pods*eventsPerPod, 1),
		leases: newHistory(d.nodes, config.Pods/d.nodes+1),
	}
	return d
}

// Connect opens one client for each resource, as kube-apiserver does. The caller must Close the Driver, even after an error.
func (d *Driver) Connect(endpoints []string) error {
	for r := range resources {
		client, err := load.Client(d.Who, endpoints...)
		if err != nil {
			return err
		}
		d.clients[r], d.kv[r] = client, load.RetryingKV(client, d.Retries)
	}
	return nil
}

// Close ends the connections. Connect may be called again.
func (d *Driver) Close() {
	for r, client := range d.clients {
		if client != nil {
			client.Close()
			d.clients[r] = nil
		}
	}
}

// LiveBytes returns the size of all keys and their current values.
func (d *Driver) LiveBytes() int64 { return d.liveBytes.Load() }

// Revision returns the current revision.
func (d *Driver) Revision(ctx context.Context) (int64, error) {
	return currentRevision(ctx, d.kv[pods])
}

func currentRevision(ctx context.Context, kv pb.KVClient) (int64, error) {
	response, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("/registry/health")})
	return response.GetHeader().GetRevision(), err
}

// Compact compacts up to a revision. A physical compaction returns when the history is removed.
func (d *Driver) Compact(ctx context.Context, revision int64, physical bool) error {
	_, err := d.kv[pods].Compact(ctx, &pb.CompactionRequest{Revision: revision, Physical: physical})
	if repeated := d.Retries.Load() > 0 && errors.Is(err, rpctypes.ErrGRPCCompacted); err != nil && !repeated {
		return fmt.Errorf("compaction at revision %d: %w", revision, err)
	}
	return nil
}

// swap returns kube-apiserver's compare-and-swap. Revision 0 creates the key.
func swap(put *pb.PutRequest, revision int64) *pb.TxnRequest {
	expected := &pb.Compare_ModRevision{ModRevision: revision}
	txn := &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: put.Key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL, TargetUnion: expected}},
		Success: []*pb.RequestOp{putOp(put)},
	}
	if revision > 0 {
		txn.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: put.Key}}}}
	}
	return txn
}

func putOp(put *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

// writer writes the objects whose numbers equal its id modulo writers, one request at a time.
type writer struct {
	*Driver
	id        int
	buffer    []byte
	latencies []float64 // ms
}

// put writes a version by compare-and-swap. There is no other writer of the key, so a failed comparison is the server's fault.
func (w *writer) put(ctx context.Context, r resource, number, version int) error {
	all, key := w.histories[r].of(number), w.key(r, number)
	w.buffer = w.value(w.buffer, r, number, version)
	put := &pb.PutRequest{Key: key, Value: w.buffer}
	if r == events {
		put.Lease = w.lease
	}
	expected, grown := int64(0), len(key)+len(w.buffer)
	if version > 0 {
		expected, grown = all[version-1].revision, len(w.buffer)-w.size(r, number, version-1)
	}
	txn := swap(put, expected)
	w.pacer.Wait(ctx)
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	all[version].sum.Store(checksum(key, w.buffer))
	sentAt := time.Since(w.epoch)
	all[version].sentAt.Store(int64(sentAt))
	response, err := w.kv[r].Txn(ctx, txn)
	if err != nil {
		return fmt.Errorf("writing %s: %w", key, err)
	}
	revision := response.Header.Revision
	if !response.Succeeded { // correct only if an attempt that timed out was applied
		current, err := w.kv[r].Range(ctx, &pb.RangeRequest{Key: key})
		if w.Retries.Load() == 0 || len(current.GetKvs()) != 1 || !bytes.Equal(current.Kvs[0].Value, w.buffer) {
			return errors.Join(fmt.Errorf("compare-and-swap of %s failed at its current mod revision %d", key, expected), err)
		}
		revision = current.Kvs[0].ModRevision
	}
	w.latencies = append(w.latencies, milliseconds(time.Since(w.epoch)-sentAt))
	all[version].revision = revision
	for old := w.acked[r].Load(); old < revision && !w.acked[r].CompareAndSwap(old, revision); {
		old = w.acked[r].Load()
	}
	w.liveBytes.Add(int64(grown))
	return nil
}

// lifecycles takes the writer's pods through all their versions. A pod's updates follow its creation closely, except for the last one,
// which comes at any later time, when the previous value may have left the server's caches.
func (w *writer) lifecycles(ctx context.Context) error {
	type pod struct{ number, version int }
	random := rand.New(rand.NewPCG(w.Seed, uint64(w.id)+1))
	var active, running []pod
	take := func(from *[]pod) pod {
		all, i := *from, random.IntN(len(*from))
		taken := all[i]
		all[i], *from = all[len(all)-1], all[:len(all)-1]
		return taken
	}
	for next := w.id; next < w.Pods || len(active)+len(running) > 0; {
		var p pod
		switch {
		case next < w.Pods && len(active) < starting:
			p, next = pod{number: next}, next+writers
			if err := w.put(ctx, leases, p.number%w.nodes, p.number/w.nodes); err != nil {
				return err
			}
		case len(active) == 0 || len(running) > 0 && random.IntN(2*w.Versions) == 0:
			p = take(&running)
		default:
			p = take(&active)
		}
		if err := w.put(ctx, pods, p.number, p.version); err != nil {
			return err
		}
		for i := range eventsPerPod {
			if p.version != i*w.Versions/eventsPerPod {
				continue
			}
			if err := w.put(ctx, events, p.number*eventsPerPod+i, 0); err != nil {
				return err
			}
		}
		if p.version++; p.version < w.Versions-1 {
			active = append(active, p)
		} else if p.version < w.Versions {
			running = append(running, p)
		}
	}
	return nil
}

// write runs all writers, and returns their latencies. The first error cancels the context.
func (d *Driver) write(fail context.CancelCauseFunc, work func(*writer) error) []float64 {
	var group sync.WaitGroup
	all := make([]writer, writers)
	for id := range all {
		all[id] = writer{Driver: d, id: id}
		group.Go(func() {
			if err := work(&all[id]); err != nil {
				fail(err)
			}
		})
	}
	group.Wait()
	var latencies []float64
	for _, w := range all {
		latencies = append(latencies, w.latencies...)
	}
	return latencies
}

// compactPeriodically compacts after each period of a load, at the revision at which the period began. The load has `total` writes, which
// follow revision `first`. If there is a hook, it runs before each compaction.
func (d *Driver) compactPeriodically(ctx context.Context, first int64, total int, hook func(revision int64) error) error {
	endOf := func(period int) int64 { return first + int64(total*period/periods) }
	for period := 2; period < periods; period++ {
		if err := await(ctx, func() bool { return d.acked[pods].Load() >= endOf(period) }); err != nil {
			return err
		}
		if hook != nil {
			if err := hook(endOf(period - 1)); err != nil {
				return err
			}
		}
		if err := d.Compact(ctx, endOf(period-1), false); err != nil {
			return err
		}
	}
	return nil
}

// WritePods writes one version of every pod, counted from 0, without events or watches. It compacts periodically.
func (d *Driver) WritePods(ctx context.Context, version int) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	first, err := d.Revision(ctx)
	if err != nil {
		return err
	}
	var compactor sync.WaitGroup
	compactor.Go(func() {
		if err := d.compactPeriodically(ctx, first, d.Pods, nil); err != nil {
			fail(err)
		}
	})
	d.write(fail, func(w *writer) (err error) {
		for number := w.id; number < d.Pods && err == nil; number += writers {
			err = w.put(ctx, pods, number, version)
		}
		return err
	})
	compactor.Wait()
	return context.Cause(ctx)
}

// UpdatePods updates each of these pods so many times in a row. They must have only their first version.
func (d *Driver) UpdatePods(ctx context.Context, numbers []int, times int) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	d.write(fail, func(w *writer) error { return w.update(ctx, numbers, times) })
	return context.Cause(ctx)
}

func (w *writer) update(ctx context.Context, numbers []int, times int) (err error) {
	for i := w.id; i < len(numbers); i += writers {
		for version := 1; version <= times && err == nil; version++ {
			err = w.put(ctx, pods, numbers[i], version)
		}
	}
	return err
}

func await(ctx context.Context, condition func() bool) error {
	for !condition() {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(pollInterval):
		}
	}
	return nil
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
