package kube

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"rusd/tools/bench/load"
)

const (
	renewInterval = 10 * time.Second
	// sendInterval gathers the renewals that are due into one write. This wait is part of their latency.
	sendInterval = 2 * time.Millisecond
	leasesPerTxn = 100
)

// ErrOverloaded means that a cluster did not keep up, as opposed to giving a wrong answer.
var ErrOverloaded = errors.New("overloaded")

func overloaded(why any) error { return fmt.Errorf("%w: %v", ErrOverloaded, why) }

// Fleet is the leases of many nodes.
type Fleet struct {
	*Driver
	all    []node
	events atomic.Int64
	buffer []byte // belongs to the watcher
}

type node struct {
	key   []byte
	acked atomic.Int64 // the mod revision, or 0 while a renewal is in flight

	watchedVersion  int
	watchedRevision int64
}

// NewFleet creates the leases in an empty cluster.
func (d *Driver) NewFleet(ctx context.Context, nodes int) (*Fleet, error) {
	f := &Fleet{Driver: d, all: make([]node, nodes)}
	for first := 0; first < nodes; first += leasesPerTxn {
		txn, some := &pb.TxnRequest{}, f.all[first:min(first+leasesPerTxn, nodes)]
		for i := range some {
			some[i].key = d.key(leases, first+i)
			txn.Success = append(txn.Success, putOp(&pb.PutRequest{Key: some[i].key, Value: d.value(nil, leases, first+i, 0)}))
		}
		response, err := d.kv[leases].Txn(ctx, txn)
		if err != nil {
			return nil, err
		}
		for i := range some {
			some[i].acked.Store(response.Header.Revision)
			some[i].watchedRevision = response.Header.Revision
		}
	}
	return f, nil
}

// Renew renews each lease every 10 s while it watches and compacts, and returns the sorted latencies in milliseconds. They count from the
// time at which a renewal was due. It gives up with ErrOverloaded once their p99 cannot be under the limit. It can be called only once.
func (f *Fleet) Renew(ctx context.Context, watchEndpoint string, duration, limit time.Duration) ([]float64, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, duration+limit+renewInterval, overloaded("responses or events are missing"))
	defer cancel()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	client, err := load.Client(f.Who, watchEndpoint)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	first := f.all[len(f.all)-1].watchedRevision
	w, err := f.watch(ctx, client, leases, first)
	if err != nil {
		return nil, err
	}
	go func() { fail(f.receive(w.stream, first)) }()
	go func() { fail(overloaded(f.compactEvery(ctx, min(max(duration/4, time.Second), time.Minute), first))) }()
	latencies := make([]float64, max(1, int(float64(len(f.all))*duration.Seconds()/renewInterval.Seconds())))
	if err := f.send(ctx, fail, latencies, limit); err != nil {
		fail(overloaded(err))
	}
	_ = await(ctx, func() bool { return f.events.Load() >= int64(len(latencies)) })
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	for i := range f.all {
		if n := &f.all[i]; n.watchedRevision != n.acked.Load() {
			return nil, fmt.Errorf("%s was written at revision %d, but its last event has %d", n.key, n.acked.Load(), n.watchedRevision)
		}
	}
	slices.Sort(latencies)
	return latencies, nil
}

// send makes one renewal for each of the latencies, through all members in rotation, and waits for the responses.
func (f *Fleet) send(ctx context.Context, fail context.CancelCauseFunc, latencies []float64, limit time.Duration) (err error) {
	var members []*load.Pipeline
	for _, endpoint := range f.clients[leases].Endpoints() {
		member, err := load.DialPipeline(ctx, f.Who, endpoint, "/etcdserverpb.KV/Txn")
		if err != nil {
			return err
		}
		members = append(members, member)
	}
	var answered, late atomic.Int64
	var value, request []byte
	begin, spacing := time.Now(), renewInterval/time.Duration(len(f.all))
	for next, turn := 0, 0; next < len(latencies) && err == nil && ctx.Err() == nil; turn++ {
		time.Sleep(sendInterval)
		member := members[turn%len(members)]
		for due := min(int(time.Since(begin)/spacing)+1, len(latencies)); next < due && err == nil; next++ {
			i, n := next, &f.all[next%len(f.all)]
			revision := n.acked.Swap(0)
			if revision == 0 {
				return fmt.Errorf("a renewal took more than %v", renewInterval)
			}
			value = f.value(value, leases, i%len(f.all), i/len(f.all)+1)
			request, _ = proto.MarshalOptions{}.MarshalAppend(request[:0], swap(&pb.PutRequest{Key: n.key, Value: value}, revision)) // it is valid
			err = member.Add(request, func(message []byte, err error) {
				took := time.Since(begin) - time.Duration(i)*spacing
				var response pb.TxnResponse
				switch {
				case err != nil:
					fail(overloaded(err))
				case proto.Unmarshal(message, &response) != nil || !response.Succeeded:
					fail(fmt.Errorf("compare-and-swap of %s failed at its current mod revision %d", n.key, revision))
				case took >= limit && late.Add(1) > int64(len(latencies)/100):
					fail(overloaded(fmt.Sprint("the p99 is not under ", limit)))
				}
				latencies[i] = milliseconds(took)
				n.acked.Store(response.GetHeader().GetRevision())
				answered.Add(1)
			})
		}
		err = errors.Join(err, member.Flush())
	}
	if err != nil {
		return err
	}
	return await(ctx, func() bool { return answered.Load() == int64(len(latencies)) })
}

// compactEvery compacts at the revision of one interval ago, until it fails or the context ends.
func (f *Fleet) compactEvery(ctx context.Context, interval time.Duration, revision int64) (err error) {
	kv, compacted := f.kv[pods], int64(0)
	for ticks := time.Tick(interval); err == nil; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticks:
		}
		previous := revision
		if revision, err = currentRevision(ctx, kv); err == nil && previous > compacted {
			compacted, err = previous, f.Compact(ctx, previous, false)
		}
	}
	return err
}

// receive verifies events until the stream ends. Nothing else writes, so their revisions have no gap.
func (f *Fleet) receive(stream pb.Watch_WatchClient, revision int64) error {
	for {
		response, err := stream.Recv()
		if err != nil {
			return overloaded(err)
		}
		if response.Canceled {
			return overloaded("the watch was cancelled")
		}
		for _, event := range response.Events {
			revision++
			if err := f.observe(event, revision); err != nil {
				return err
			}
		}
		f.events.Add(int64(len(response.Events)))
	}
}

func (f *Fleet) observe(event *mvccpb.Event, revision int64) error {
	number := numberOf(event.Kv.GetKey())
	if number < 0 || number >= len(f.all) {
		return fmt.Errorf("an event has the unknown key %q", event.Kv.GetKey())
	}
	n := &f.all[number]
	is := func(kv *mvccpb.KeyValue, version int, revision int64) bool {
		f.buffer = f.value(f.buffer, leases, number, version)
		return kv.GetModRevision() == revision && bytes.Equal(kv.GetKey(), n.key) && bytes.Equal(kv.GetValue(), f.buffer)
	}
	if !is(event.Kv, n.watchedVersion+1, revision) || event.PrevKv != nil && !is(event.PrevKv, n.watchedVersion, n.watchedRevision) {
		return fmt.Errorf("the event of %s at revision %d is wrong, or that of revision %d is missing", n.key, event.Kv.ModRevision, revision)
	}
	if event.PrevKv == nil { // a compaction has overtaken the watch
		return overloaded("an event lacks its previous value")
	}
	n.watchedVersion, n.watchedRevision = n.watchedVersion+1, revision
	return nil
}
