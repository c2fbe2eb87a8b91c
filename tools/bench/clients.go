package main

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

// client sends one request at a time. Every server gets the same random keys and values.
type client struct {
	*clientv3.Client
	random   *rand.ChaCha8
	renewals pb.Lease_LeaseKeepAliveClient
	lease    int64
}

// request sends the i-th request of a load.
type request func(ctx context.Context, c *client, i int) error

// value returns incompressible bytes.
func (c *client) value(size int) string {
	value := make([]byte, size)
	_, _ = c.random.Read(value) // it never fails
	return string(value)
}

func (c *client) choose(n int) int { return int(c.random.Uint64() % uint64(n)) }

// pool is a number of clients that share some connections. It records the latencies and the duration of its runs.
type pool struct {
	ctx       context.Context
	clients   []*client
	latencies []float64 // ms
	elapsed   time.Duration
}

// withPool connects this many clients to the endpoints, or to all members, for the duration of f.
func (r *Round) withPool(clients int, f func(*pool) (report.Sample, error), endpoints ...string) (report.Sample, error) {
	return r.withConnections(clients, func(int) []string { return endpoints }, f)
}

// withSpreadPool is like withPool, but each connection has only one member, in rotation.
func (r *Round) withSpreadPool(clients int, f func(*pool) (report.Sample, error)) (report.Sample, error) {
	all := r.endpoints()
	return r.withConnections(clients, func(conn int) []string { return []string{all[conn%len(all)]} }, f)
}

func (r *Round) withConnections(clients int, endpoints func(conn int) []string, f func(*pool) (report.Sample, error)) (report.Sample, error) {
	ctx, cancel := context.WithTimeout(r.ctx, phaseTimeout)
	defer cancel()
	p := &pool{ctx: ctx}
	conns := make([]*clientv3.Client, connsFor(clients))
	for i := range conns {
		conn, err := r.Client(endpoints(i)...)
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		conn.KV = clientv3.NewKVFromKVClient(load.RetryingKV(conn, &r.retries), conn)
		if _, err := conn.Get(ctx, rangeKey); err != nil { // completes the handshake
			return nil, err
		}
		conns[i] = conn
	}
	r.pools++
	for i := range clients {
		seed := [32]byte{byte(i), byte(i >> 8), byte(r.pools), byte(r.env.Seed)}
		p.clients = append(p.clients, &client{Client: conns[i%len(conns)], random: rand.NewChaCha8(seed)})
	}
	return f(p)
}

// connsFor returns how many connections this many clients share.
func connsFor(clients int) int {
	return min(clients, 16+clients/12) // 1: 1, 64: 21, 1000: 99
}

// run sends n requests; without a pacer, as fast as the server answers.
func (p *pool) run(n int, pacer *load.Pacer, send request) error {
	ctx, fail := context.WithCancelCause(p.ctx)
	defer fail(nil)
	latencies := make([]float64, n)
	begin := time.Now()
	var all sync.WaitGroup
	for first, c := range p.clients {
		all.Go(func() {
			for i := first; i < n && ctx.Err() == nil; i += len(p.clients) {
				pacer.Wait(ctx)
				sent := time.Now()
				if err := send(ctx, c, i); err != nil {
					fail(err)
				}
				latencies[i] = ms(time.Since(sent))
			}
		})
	}
	all.Wait()
	p.elapsed += time.Since(begin)
	p.latencies = append(p.latencies, latencies...)
	return context.Cause(ctx)
}

func (p *pool) rate() float64 { return float64(len(p.latencies)) / p.elapsed.Seconds() }

func percentiles(latencies []float64) report.Sample {
	slices.Sort(latencies)
	return report.Sample{
		"p50_ms": report.Percentile(latencies, 50), "p99_ms": report.Percentile(latencies, 99), "max_ms": report.Percentile(latencies, 100),
	}
}

// send sends n requests from new clients, as fast as the server answers.
func (r *Round) send(n, clients int, send request) error {
	_, err := r.withPool(clients, func(p *pool) (report.Sample, error) { return nil, p.run(n, nil, send) })
	return err
}
