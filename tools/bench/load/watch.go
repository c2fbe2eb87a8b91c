package load

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	// WideWindow is so large that the server never has to wait.
	WideWindow = 4 << 20
	// DefaultWindow is the default of HTTP/2.
	DefaultWindow = 65535
)

// Watchers are many watches that only count their events.
type Watchers struct {
	raws    []*Raw
	streams []*watchStream
	events  atomic.Int64
	created atomic.Int64
	refused atomic.Int64
	news    chan struct{} // at most one token: something has arrived
	keep    atomic.Int64  // arrival times to keep per watch
}

// watchStream is one Watch call. Everything except the counters belongs to the reader of its connection.
type watchStream struct {
	owner *Watchers
	call  *RawStream

	watch    int64
	arrived  int
	created  bool
	canceled bool
	times    map[int64][]time.Time
}

// These are the field numbers of WatchResponse.
const (
	fieldWatchID  = 2
	fieldCreated  = 3
	fieldCanceled = 4
	fieldEvents   = 11
)

// Watch opens conns connections with this many streams each, and this many watches on each stream, the i-th of them on name(i). A name that
// ends with * is a prefix. It returns when all watches have been created.
func Watch(who Credentials, endpoint string, conns, streams, each, window int, revision int64, name func(int) string) (*Watchers, error) {
	w := &Watchers{news: make(chan struct{}, 1)}
	n := 0
	for range conns {
		raw, err := DialRaw(who, endpoint, window)
		if err != nil {
			w.Close()
			return nil, err
		}
		w.raws = append(w.raws, raw)
		for range streams {
			if err := w.open(raw, each, revision, func(i int) string { return name(n + i) }); err != nil {
				w.Close()
				return nil, err
			}
			n += each
		}
	}
	return w, nil
}

func (w *Watchers) open(raw *Raw, each int, revision int64, name func(int) string) (err error) {
	s := &watchStream{owner: w, times: map[int64][]time.Time{}}
	if s.call, err = raw.Open("/etcdserverpb.Watch/Watch", s.field, s.end); err != nil {
		return err
	}
	w.streams = append(w.streams, s)
	var requests [][]byte
	for i := range each {
		create := &etcdserverpb.WatchCreateRequest{StartRevision: revision}
		if prefix, ok := strings.CutSuffix(name(i), "*"); ok {
			create.Key, create.RangeEnd = []byte(prefix), []byte(prefix[:len(prefix)-1]+string(prefix[len(prefix)-1]+1))
		} else {
			create.Key = []byte(name(i))
		}
		request, err := proto.Marshal(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}})
		if err != nil {
			return err
		}
		requests = append(requests, request)
	}
	want := w.created.Load() + int64(each)
	if err := s.call.Send(false, requests...); err != nil {
		return err
	}
	return w.await(context.Background(), &w.created, want, CallTimeout)
}

func (s *watchStream) field(number int, value uint64, _ int) {
	switch number {
	case fieldWatchID:
		s.watch = int64(value)
	case fieldCreated:
		s.created = value != 0
	case fieldCanceled:
		s.canceled = value != 0
	case fieldEvents:
		s.arrived++
	}
}

// end is called at the end of a message, and adds its contents to the counters.
func (s *watchStream) end() {
	w := s.owner
	if s.created {
		w.created.Add(1)
	}
	if s.canceled {
		w.refused.Add(1)
	}
	if s.arrived > 0 {
		if keep := int(w.keep.Load()); keep > 0 {
			now := time.Now()
			for range s.arrived {
				if len(s.times[s.watch]) < keep {
					s.times[s.watch] = append(s.times[s.watch], now)
				}
			}
		}
		w.events.Add(int64(s.arrived))
	}
	s.watch, s.arrived, s.created, s.canceled = 0, 0, false, false
	select {
	case w.news <- struct{}{}:
	default:
	}
}

// Events returns the number of events that all watches have received together.
func (w *Watchers) Events() int64 { return w.events.Load() }

// Await waits until this many events have come. More events are an error.
func (w *Watchers) Await(ctx context.Context, want int64, most time.Duration) error {
	if err := w.await(ctx, &w.events, want, most); err != nil {
		return err
	}
	if got := w.events.Load(); got != want {
		return fmt.Errorf("watch: %d events instead of %d", got, want)
	}
	return nil
}

func (w *Watchers) await(ctx context.Context, counter *atomic.Int64, want int64, most time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	for counter.Load() < want {
		if err := w.check(); err != nil {
			return err
		}
		select {
		case <-w.news:
		case <-time.After(time.Second): // a stream that ends sends no news
		case <-ctx.Done():
			return fmt.Errorf("watch: %d instead of %d: %w", counter.Load(), want, ctx.Err())
		}
	}
	return nil
}

// check fails if the server has ended a watch.
func (w *Watchers) check() error {
	if n := w.refused.Load(); n > 0 {
		return fmt.Errorf("watch: %d were cancelled by the server", n)
	}
	for _, s := range w.streams {
		select {
		case <-s.call.Done:
			return fmt.Errorf("watch: a stream ended: %s", s.call.status)
		default:
		}
	}
	return nil
}

// KeepTimes records when the next n events of each watch arrive. Every watch of a stream must see them in the same order.
func (w *Watchers) KeepTimes(n int) { w.keep.Store(int64(n)) }

// Times returns the arrival times of each watch. To be called only after Await.
func (w *Watchers) Times() [][]time.Time {
	var all [][]time.Time
	for _, s := range w.streams {
		for _, times := range s.times {
			all = append(all, times)
		}
	}
	return all
}

// Close ends all connections. A second call does nothing.
func (w *Watchers) Close() {
	for _, raw := range w.raws {
		raw.Close()
	}
	w.raws = nil
}
