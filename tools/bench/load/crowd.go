package load

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	crowdTimeout = 5 * time.Minute // for clients that come together with many others
	crowdPause   = 100 * time.Millisecond
)

// Arrive simulates a connection storm of this many clients. Each connects, authenticates if it has
// a user, and makes a linearizable get. All disconnect when the last one is done. A client that
// hits the server's handshake timeout retries.
func Arrive(ctx context.Context, who Credentials, endpoint string, clients int) error {
	ctx, cancel := context.WithTimeout(ctx, crowdTimeout)
	defer cancel()
	all := make([]*Raw, clients)
	err := atOnce(clients, func(i int) (err error) {
		for {
			if all[i], err = arrive(who, endpoint); err == nil {
				return nil
			}
			select {
			case <-ctx.Done():
				return err
			case <-time.After(crowdPause):
			}
		}
	})
	for _, raw := range all {
		if raw != nil {
			raw.Close()
		}
	}
	return err
}

func arrive(who Credentials, endpoint string) (*Raw, error) {
	raw, err := DialRaw(who, endpoint, DefaultWindow)
	if err != nil {
		return nil, err
	}
	if err := raw.Call("/etcdserverpb.KV/Range", &etcdserverpb.RangeRequest{Key: []byte("arrival")}, &etcdserverpb.RangeResponse{}); err != nil {
		raw.Close()
		return nil, err
	}
	return raw, nil
}

// KeepAlive is a number of leases, each with a stream of its own that stays open. etcd's `benchmark` opens a stream for each renewal, and its
// client logs in for each stream.
type KeepAlive struct {
	raws    []*Raw
	streams []*keepAliveStream
}

type keepAliveStream struct {
	call     *RawStream
	request  []byte
	answered chan struct{}
}

// NewKeepAlive connects, and grants a lease for each stream.
func NewKeepAlive(who Credentials, endpoint string, conns, streams int) (*KeepAlive, error) {
	k := &KeepAlive{}
	for i := range streams {
		if i < conns {
			raw, err := DialRaw(who, endpoint, DefaultWindow)
			if err != nil {
				k.Close()
				return nil, err
			}
			k.raws = append(k.raws, raw)
		}
		stream, err := newKeepAliveStream(k.raws[i%conns])
		if err != nil {
			k.Close()
			return nil, err
		}
		k.streams = append(k.streams, stream)
	}
	return k, nil
}

func newKeepAliveStream(raw *Raw) (*keepAliveStream, error) {
	var lease etcdserverpb.LeaseGrantResponse
	if err := raw.Call("/etcdserverpb.Lease/LeaseGrant", &etcdserverpb.LeaseGrantRequest{TTL: 100}, &lease); err != nil {
		return nil, err
	}
	request, err := proto.Marshal(&etcdserverpb.LeaseKeepAliveRequest{ID: lease.ID})
	if err != nil {
		return nil, err
	}
	s := &keepAliveStream{request: request, answered: make(chan struct{}, 1)}
	s.call, err = raw.Open("/etcdserverpb.Lease/LeaseKeepAlive", func(int, uint64, int) {}, func() { s.answered <- struct{}{} })
	return s, err
}

// Renew renews this many times in all, one at a time on each stream.
func (k *KeepAlive) Renew(ctx context.Context, total int) error {
	return atOnce(len(k.streams), func(i int) error {
		s := k.streams[i]
		for n := i; n < total; n += len(k.streams) {
			if err := s.call.Send(false, s.request); err != nil {
				return err
			}
			select {
			case <-s.answered:
			case <-s.call.Done:
				return fmt.Errorf("keep-alive: the stream ended: %s", s.call.status)
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return nil
	})
}

// Close ends all connections.
func (k *KeepAlive) Close() {
	for _, raw := range k.raws {
		raw.Close()
	}
}

// atOnce calls f for all numbers below n at the same time, and returns one of the errors.
func atOnce(n int, f func(int) error) error {
	errs := make(chan error, n)
	for i := range n {
		go func() { errs <- f(i) }()
	}
	var failed error
	for range n {
		if err := <-errs; err != nil {
			failed = err
		}
	}
	return failed
}
