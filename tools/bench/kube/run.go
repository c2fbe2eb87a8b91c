package kube

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/load"
)

const (
	progressInterval = 250 * time.Millisecond
	// progressRetry is kube-apiserver's interval. etcd ignores a progress request while a watch is behind.
	progressRetry  = 100 * time.Millisecond
	catchUpTimeout = 2 * time.Minute
	listedPeriods  = 3 // the first compactions that a LIST precedes
)

// Result is what the clients saw during Run. All latencies are sorted, and in milliseconds.
type Result struct {
	Elapsed  time.Duration // until the last write was acknowledged
	Writes   []float64
	Events   []float64 // from sending a write to receiving its event
	Progress []float64 // from the first progress request to a notification with the revision that was current before it
	ListSecs float64   // the mean time of the LISTs
}

// Run creates and updates all objects in an empty cluster, while it watches, compacts and lists. With several members, the watches
// connect to watchEndpoint. Any failed request or wrong response is an error.
func (d *Driver) Run(ctx context.Context, watchEndpoint string, pacer *load.Pacer) (*Result, error) {
	d.pacer = pacer
	return d.run(ctx, watchEndpoint, prefixes[pods], d.Pods*(d.Versions+eventsPerPod+1), (*writer).lifecycles)
}

// Churn is like Run for a cluster that WritePods has filled. It updates these pods once, and lists one namespace.
func (d *Driver) Churn(ctx context.Context, watchEndpoint string, numbers []int) (*Result, error) {
	d.histories[pods].skipEvents()
	return d.run(ctx, watchEndpoint, prefixes[pods]+namespace(0)+"/", len(numbers), func(w *writer, ctx context.Context) error {
		return w.update(ctx, numbers, 1)
	})
}

// run watches, compacts and lists a prefix, while all writers do their work, which has so many writes in all.
func (d *Driver) run(ctx context.Context, watchEndpoint, listed string, writes int, work func(*writer, context.Context) error) (*Result, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	first, err := d.Revision(ctx)
	if err != nil {
		return nil, err
	}
	lease, err := d.clients[events].Grant(ctx, eventTTLSecs)
	if err != nil {
		return nil, err
	}
	d.lease = int64(lease.ID)
	spawn := func(group *sync.WaitGroup, ctx context.Context, task func() error) {
		group.Go(func() {
			if err := task(); err != nil && ctx.Err() == nil {
				fail(err)
			}
		})
	}

	var watching, background sync.WaitGroup
	watchCtx, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	var watchers [resources]*watcher
	for r := range resources {
		client := d.clients[r]
		if len(client.Endpoints()) > 1 {
			if client, err = load.Client(d.Who, watchEndpoint); err != nil {
				return nil, err
			}
			defer client.Close()
		}
		if watchers[r], err = d.watch(watchCtx, client, r, first); err != nil {
			return nil, err
		}
		spawn(&watching, watchCtx, watchers[r].receive)
	}

	result := &Result{}
	var listings []*listing
	var written atomic.Bool
	spawn(&background, ctx, func() (err error) {
		result.Progress, err = watchers[pods].probeProgress(ctx, &written)
		return err
	})
	spawn(&background, ctx, func() error {
		return d.compactPeriodically(ctx, first, writes, func(revision int64) error {
			if len(listings) < listedPeriods {
				l, begin := d.histories[pods].newListing(), time.Now()
				l.omits = func(number int) bool { return !bytes.HasPrefix(d.key(pods, number), []byte(listed)) }
				if err := d.listPages(ctx, l, listed); err != nil {
					return err
				}
				result.ListSecs += time.Since(begin).Seconds() / listedPeriods
				listings = append(listings, l)
			}
			return d.catchUp(ctx, watchers, revision) // or the compaction would cancel a watch that lags
		})
	})
	begin := time.Now()
	result.Writes = d.write(fail, func(w *writer) error { return work(w, ctx) })
	result.Elapsed = time.Since(begin)
	written.Store(true)
	background.Wait()
	if err := d.catchUp(ctx, watchers, first+int64(len(result.Writes))); err != nil {
		fail(err)
	}
	stopWatching()
	watching.Wait()
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}

	for r, w := range watchers {
		if err := d.histories[r].verifyWatched(); err != nil {
			return nil, fmt.Errorf("watch of %s: %w", prefixes[r], err)
		}
		result.Events = append(result.Events, w.delays...)
	}
	for _, l := range listings {
		if err := d.histories[pods].verifyListing(l); err != nil {
			return nil, err
		}
	}
	slices.Sort(result.Writes)
	slices.Sort(result.Events)
	slices.Sort(result.Progress)
	return result, nil
}

// catchUp waits until the watchers have the events of all acknowledged writes up to a revision.
func (d *Driver) catchUp(ctx context.Context, watchers [resources]*watcher, revision int64) error {
	ctx, cancel := context.WithTimeoutCause(ctx, catchUpTimeout, fmt.Errorf("watch events are still missing after %v", catchUpTimeout))
	defer cancel()
	for r, w := range watchers {
		want := min(revision, d.acked[r].Load())
		if err := await(ctx, func() bool { return w.revision.Load() >= want }); err != nil {
			return err
		}
	}
	return nil
}

// watcher is the watch on the prefix of one resource.
type watcher struct {
	*Driver
	resource resource
	member   pb.KVClient // on the connection of the stream
	stream   pb.Watch_WatchClient
	revision atomic.Int64 // of the last event or progress notification
	progress chan int64   // revisions of progress notifications; dropped when full, since requests are repeated
	delays   []float64
}

func (d *Driver) watch(ctx context.Context, client *clientv3.Client, r resource, after int64) (*watcher, error) {
	conn, keys := client.ActiveConnection(), rangeOf(prefixes[r])
	stream, err := pb.NewWatchClient(conn).Watch(clientv3.WithRequireLeader(ctx), anySize)
	if err != nil {
		return nil, err
	}
	create := &pb.WatchCreateRequest{Key: keys.Key, RangeEnd: keys.RangeEnd, StartRevision: after + 1, PrevKv: d.PrevKV}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		return nil, err
	}
	if response, err := stream.Recv(); err != nil || !response.Created || response.Canceled {
		return nil, errors.Join(fmt.Errorf("watch of %s was not created: %s", prefixes[r], response.GetCancelReason()), err)
	}
	return &watcher{Driver: d, resource: r, member: load.RetryingKV(client, d.Retries), stream: stream, progress: make(chan int64, 16)}, nil
}

// receive verifies events until the stream ends.
func (w *watcher) receive() error {
	for {
		response, err := w.stream.Recv()
		if err == nil {
			err = w.handle(response)
		}
		if err != nil {
			return fmt.Errorf("watch of %s: %w", prefixes[w.resource], err)
		}
	}
}

func (w *watcher) handle(response *pb.WatchResponse) error {
	now := time.Since(w.epoch)
	if response.Canceled {
		return fmt.Errorf("cancelled at compact revision %d: %s", response.CompactRevision, response.CancelReason)
	}
	if len(response.Events) == 0 {
		// No later event may have this revision or an earlier one.
		w.revision.Store(max(w.revision.Load(), response.Header.Revision))
		select {
		case w.progress <- response.Header.Revision:
		default:
		}
	}
	for _, event := range response.Events {
		written, err := w.histories[w.resource].observe(event, w.revision.Load(), w.PrevKV)
		if err != nil {
			return err
		}
		w.delays = append(w.delays, milliseconds(now-time.Duration(written.sentAt.Load())))
		w.revision.Store(event.Kv.ModRevision)
	}
	return nil
}

// probeProgress does what a consistent read from kube-apiserver's watch cache does, until `stop` is set: it reads the current revision,
// and requests progress until the watch has reached it.
func (w *watcher) probeProgress(ctx context.Context, stop *atomic.Bool) (latencies []float64, err error) {
	request := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
	// Before the first write the watch starts at a future revision, and gets no progress notification.
	if err := await(ctx, func() bool { return w.revision.Load() > 0 || stop.Load() }); err != nil {
		return nil, err
	}
	for len(latencies) == 0 || !stop.Load() {
		want, err := currentRevision(ctx, w.member)
		if err != nil {
			return nil, err
		}
		begin := time.Now()
		for reached, retry := int64(0), time.After(0); reached < want; {
			select {
			case reached = <-w.progress:
			case <-retry:
				if time.Since(begin) > catchUpTimeout {
					return nil, fmt.Errorf("no progress notification for revision %d after %v", want, catchUpTimeout)
				}
				if err := w.stream.Send(request); err != nil {
					return nil, fmt.Errorf("progress request: %w", err)
				}
				retry = time.After(progressRetry)
			case <-ctx.Done():
				return nil, context.Cause(ctx)
			}
		}
		latencies = append(latencies, milliseconds(time.Since(begin)))
		time.Sleep(progressInterval)
	}
	return latencies, nil
}
