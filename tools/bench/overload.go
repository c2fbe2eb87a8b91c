package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"rusd/tools/bench/report"
)

const (
	overloadFactor = 10
	overloadKeys   = 100
	slowSync       = 300 * time.Millisecond
	peakWindow     = 4 * time.Second
	// floodWindow passes twice. The first is not counted, since it ends before a server's timeouts have shown their effect.
	floodWindow     = 10 * time.Second
	floodTimeout    = 15 * time.Second
	recoveryTimeout = time.Minute
	renewedTTLSecs  = 5
)

// overload is a kind of put, with the numbers of writers among which the peak rate is sought.
type overload struct {
	name        string
	valueBytes  int
	writers     []int
	inFlightMax int // bounds the memory of this process
}

func overloads() (all []Scenario) {
	for _, members := range []int{1, 3} {
		for _, o := range []overload{{"small", 256, []int{256, 2048}, 20000}, {"large", 500000, []int{8, 32}, 1000}} {
			for i, disk := range []string{"fast", "slow"} {
				id, delay := fmt.Sprintf("overload-%dm-%s-%s", members, o.name, disk), time.Duration(i)*slowSync
				all = append(all, Scenario{ID: id, Members: members, ByName: true, SyncDelay: delay, Flags: []string{largeQuota}, Workloads: []Workload{{
					ID: id, Title: fmt.Sprintf("puts of %s B at up to ten times the peak rate, cluster of %d, syncs delayed by %v", report.Count(o.valueBytes), members, delay),
					Note: "The baseline is the peak rate of writers that wait for each response. Less than ten times is offered if the client lacks CPU, or at " +
						report.Count(o.inFlightMax) + " open requests.",
					Run: func(r *Round) (report.Sample, error) {
						return r.withPool(16, func(p *pool) (report.Sample, error) { return o.run(r, p) })
					},
				}}})
			}
		}
	}
	return all
}

// flood sends puts without retries, and counts them.
type flood struct {
	*pool
	value                 []byte
	sent, acked, revision atomic.Int64
}

func (f *flood) put(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, floodTimeout)
	defer cancel()
	n := int(f.sent.Add(1))
	kv := pb.NewKVClient(f.clients[n%len(f.clients)].ActiveConnection())
	// Values that share a frame must differ, or they would compress.
	size := len(f.value) - floodValueSpread
	from := n * 257 % floodValueSpread
	if response, err := kv.Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, "flood/", n%overloadKeys), Value: f.value[from : from+size]}); err == nil {
		f.acked.Add(1)
		f.revision.Store(response.Header.Revision)
	}
}

const floodValueSpread = 1 << 20

// peak returns the rate of this many writers that wait for each response.
func (f *flood) peak(writers int, window time.Duration) float64 {
	begin, before := time.Now(), f.acked.Load()
	var all sync.WaitGroup
	for range writers {
		all.Go(func() {
			for f.put(f.ctx); time.Since(begin) < window && f.ctx.Err() == nil; {
				f.put(f.ctx)
			}
		})
	}
	all.Wait()
	return float64(f.acked.Load()-before) / time.Since(begin).Seconds()
}

// offer sends at a fixed rate, whatever the responses. It returns the rates sent and acknowledged in the second window.
func (f *flood) offer(rate float64, inFlightMax int, window time.Duration) (sent, acked float64) {
	ctx, cancel := context.WithCancel(f.ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	var inFlight atomic.Int64
	for range 2 {
		begin, sentBefore, ackedBefore := time.Now(), f.sent.Load(), f.acked.Load()
		for n := 0; time.Since(begin) < window && ctx.Err() == nil; time.Sleep(time.Millisecond) {
			for due := int(rate * time.Since(begin).Seconds()); n < due; n++ {
				if inFlight.Load() < int64(inFlightMax) {
					inFlight.Add(1)
					all.Go(func() { f.put(ctx); inFlight.Add(-1) })
				}
			}
		}
		secs := time.Since(begin).Seconds()
		sent, acked = float64(f.sent.Load()-sentBefore)/secs, float64(f.acked.Load()-ackedBefore)/secs
	}
	return sent, acked
}

func (o overload) run(r *Round, p *pool) (report.Sample, error) {
	f := &flood{pool: p, value: []byte(p.clients[0].value(o.valueBytes + floodValueSpread))}
	bystander, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer bystander.Close()
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()
	lease, err := bystander.Grant(ctx, renewedTTLSecs)
	if err != nil {
		return nil, err
	}
	everySecond := func(call func()) {
		for ; ctx.Err() == nil; sleep(ctx, time.Second) {
			call()
		}
	}
	var slowestRenewal atomic.Int64
	go everySecond(func() {
		begin := time.Now()
		_, _ = bystander.KeepAliveOnce(ctx, lease.ID) // the lease shows the outcome
		slowestRenewal.Store(max(slowestRenewal.Load(), int64(time.Since(begin))))
	})
	go everySecond(func() { _, _ = bystander.Compact(ctx, f.revision.Load()) }) // it only bounds the disk usage
	var peak float64
	for _, writers := range o.writers {
		peak = max(peak, f.peak(r.N(writers, 1), r.scaled(peakWindow)))
	}
	if peak == 0 {
		return nil, fmt.Errorf("no put succeeded before the overload")
	}
	if err := r.cluster.ResetPeak(); err != nil {
		return nil, err
	}
	sent, acked := f.offer(overloadFactor*peak, r.N(o.inFlightMax, 1), r.scaled(floodWindow))
	ended := time.Now()
	recovering, stop := context.WithTimeout(ctx, recoveryTimeout)
	defer stop()
	for recovering.Err() == nil {
		if _, err := bystander.Put(recovering, "after", "x"); err == nil {
			break
		}
		sleep(recovering, 50*time.Millisecond)
	}
	sample := report.Sample{"rate": acked, "plain_rate": peak, "offered": sent / peak, "recovery_s": time.Since(ended).Seconds(), "expired": 0}
	left, err := bystander.TimeToLive(ctx, lease.ID)
	if err != nil {
		return nil, fmt.Errorf("%.0f s after the overload: %w", time.Since(ended).Seconds(), err)
	}
	sample["renewal_s"] = time.Duration(slowestRenewal.Load()).Seconds()
	if left.TTL < 0 {
		sample["expired"] = 1
	}
	usage, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	sample["elections"], sample["peak_mib"] = float64(left.RaftTerm)-float64(lease.RaftTerm), mib(usage.PeakBytes)
	return sample, r.cluster.Check()
}
