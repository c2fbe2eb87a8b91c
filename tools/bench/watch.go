package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

const watchTimeout = 2 * time.Minute

// watching measures how events reach many watchers, and how much watchers slow down the clients that write.
func watching() Scenario {
	const discards = "The client counts events and discards them."
	return Scenario{ID: "watching", Members: 1, Setup: warmUp, Workloads: []Workload{
		{ID: "watch-idle", Title: "10,000 idle watchers, puts from 64 clients on other keys",
			Note: "100 streams with 100 watches each. Retained throughput is the throughput with watchers divided by the mean of the runs before and after.", Run: idleWatchers},
		{ID: "fanout-one-key", Title: "fan-out: 1,000 watchers on one key", Note: "10 streams with 100 watches each. " + discards, Run: fanOutOneKey},
		{ID: "fanout-own-keys", Title: "fan-out: 10,000 watchers, one key each", Note: "100 streams with 100 watches each. " + discards, Run: func(r *Round) (report.Sample, error) {
			return r.fanOut(fan{conns: 10, streams: 10, each: r.N(100, 10), keys: 100 * r.N(100, 10), puts: r.N(40000, 1), callers: 64})
		}},
		{ID: "fanout-streams", Title: "fan-out: 100 streams of 100 watchers, all on one key", Note: discards, Run: func(r *Round) (report.Sample, error) {
			return r.fanOut(fan{conns: 10, streams: 10, each: 100, keys: 1, puts: r.N(300, 1), callers: 4})
		}},
		{ID: "watch-latency", Title: "watch latency from put response to event: 100 watchers, 500 puts/s", Note: "0 if the event came first.",
			Run: func(r *Round) (report.Sample, error) { return r.watchDelay(true) }},
		{ID: "watch-delivery", Title: "watch latency from put request to event: 100 watchers, 500 puts/s", Note: "10 streams with 10 watches each, and one put at a time.",
			Run: func(r *Round) (report.Sample, error) { return r.watchDelay(false) }},
		{ID: "watch-catch-up", Title: "catch-up: 1,000 watchers starting 2,000 revisions behind", Note: "10 streams with 100 watches each, 2M events in total. " + discards, Run: catchUp},
	}}
}

func fanOutOneKey(r *Round) (report.Sample, error) {
	return r.fanOut(fan{conns: 10, streams: 1, each: 100, keys: 1, puts: r.N(3000, 1), callers: 16})
}

// putLoad always runs the same put workload.
func (r *Round) putLoad() (report.Sample, error) {
	l := smallLoad{send: putAmong(keySpace), clients: 64}
	return l.measure(r, "rate", func(p *pool) error { return p.run(r.N(30000, 128)-l.clients, nil, l.send) })
}

func idleWatchers(r *Round) (report.Sample, error) {
	const conns, streams = 10, 10
	each := r.N(100, 10)
	before, err := r.putLoad()
	if err != nil {
		return nil, err
	}
	watchers, err := r.Watch(conns, streams, each, load.WideWindow, 0, func(i int) string { return fmt.Sprintf("idle/%06d", i) })
	if err != nil {
		return nil, err
	}
	defer watchers.Close()
	sleep(r.ctx, time.Second)
	sample, err := r.putLoad()
	if err != nil {
		return nil, err
	}
	watchers.Close()
	sleep(r.ctx, time.Second)
	after, err := r.putLoad()
	if err != nil {
		return nil, err
	}
	if watchers.Events() != 0 {
		return nil, errors.New("idle watchers got events")
	}
	sample["put_kept"] = 2 * sample["rate"] / (before["rate"] + after["rate"])
	return sample, nil
}

// fan describes a fan-out, in which the watchers are spread evenly over `keys` keys.
type fan struct{ conns, streams, each, keys, puts, callers int }

func (r *Round) fanOut(f fan) (report.Sample, error) {
	prefix := fmt.Sprintf("fan/%d/%d/", f.keys, time.Now().UnixNano())
	name := func(i int) string { return fmt.Sprintf("%s%06d", prefix, i%f.keys) }
	watchers, err := r.Watch(f.conns, f.streams, f.each, load.WideWindow, 0, name)
	if err != nil {
		return nil, err
	}
	defer watchers.Close()
	want := int64(f.puts) * int64(f.conns*f.streams*f.each/f.keys)
	var took time.Duration
	sample, err := r.Cost(func() (float64, error) {
		begin := time.Now()
		if err := r.putMany(f.puts, 1, f.callers, func(i int) int { return i }, name, valueSize); err != nil {
			return 0, err
		}
		err := watchers.Await(r.ctx, want, watchTimeout)
		took = time.Since(begin)
		return float64(want), err
	})
	if err != nil {
		return nil, err
	}
	sample["events_rate"], sample["time_s"] = float64(want)/took.Seconds(), took.Seconds()
	delete(sample, "written_b")
	return sample, nil
}

func (r *Round) watchDelay(fromResponse bool) (report.Sample, error) {
	key := fmt.Sprintf("delivery/%d", time.Now().UnixNano())
	watchers, err := r.Watch(10, 1, 10, load.WideWindow, 0, func(int) string { return key })
	if err != nil {
		return nil, err
	}
	defer watchers.Close()
	begun := make([]time.Time, r.N(2500, 10))
	watchers.KeepTimes(len(begun))
	pacer := r.pacer(500, 1)
	err = r.send(len(begun), 1, func(ctx context.Context, c *client, i int) error {
		pacer.Wait(ctx)
		begun[i] = time.Now()
		_, err := c.Put(ctx, key, c.value(valueSize))
		if fromResponse {
			begun[i] = time.Now()
		}
		return err
	})
	if err == nil {
		err = watchers.Await(r.ctx, int64(100*len(begun)), watchTimeout)
	}
	if err != nil {
		return nil, err
	}
	var times []float64
	for _, arrivals := range watchers.Times() {
		for i, at := range arrivals {
			times = append(times, max(ms(at.Sub(begun[i])), 0))
		}
	}
	return percentiles(times), nil
}

func catchUp(r *Round) (report.Sample, error) {
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	prefix := fmt.Sprintf("catch-up/%d/", time.Now().UnixNano())
	name := func(i int) string { return fmt.Sprintf("%s%04d", prefix, i%100) }
	first, err := client.Put(r.ctx, name(0), "first")
	if err != nil {
		return nil, err
	}
	events := r.N(2000, 10)
	if err := r.putMany(events-1, 1, fillers, func(i int) int { return i }, name, valueSize); err != nil {
		return nil, err
	}
	want := int64(1000 * events)
	sample, err := r.withProbes(func() error {
		watchers, err := r.Watch(10, 1, 100, load.WideWindow, first.Header.Revision, func(int) string { return prefix + "*" })
		if err != nil {
			return err
		}
		defer watchers.Close()
		return watchers.Await(r.ctx, want, watchTimeout)
	})
	if err != nil {
		return nil, err
	}
	sample["events_rate"] = float64(want) / sample["time_s"]
	return sample, nil
}
