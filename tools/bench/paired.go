package main

import (
	"context"
	"sync"
	"time"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

// barrier synchronizes the servers of a paired run. Each runs the same workload in a goroutine of its own.
type barrier struct {
	size     int
	mu       sync.Mutex
	waiting  int
	open     chan struct{}
	schedule *load.Schedule
}

// together runs f for all rounds at the same time. The first error cancels the others, and is returned with the name of its server.
func together(rounds []*Round, f func(*Round) error) (server string, err error) {
	if len(rounds) == 1 { // keeps its context, so that what it starts can outlive f
		return rounds[0].server.Name, f(rounds[0])
	}
	parent := rounds[0].ctx
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	shared := &barrier{size: len(rounds)}
	var first sync.Once
	var all sync.WaitGroup
	for position, r := range rounds {
		all.Go(func() {
			r.ctx, r.barrier, r.position = ctx, shared, position
			if failure := f(r); failure != nil {
				first.Do(func() { server, err = r.server.Name, failure })
				cancel()
			}
			r.ctx, r.barrier = parent, nil
		})
	}
	all.Wait()
	return server, err
}

// awaitOthers waits until all servers have reached this point, and returns a new schedule that they share.
func (r *Round) awaitOthers() *load.Schedule {
	b := r.barrier
	if b == nil {
		return &load.Schedule{}
	}
	b.mu.Lock()
	if b.waiting == 0 {
		b.open, b.schedule = make(chan struct{}), &load.Schedule{}
	}
	open, schedule := b.open, b.schedule
	if b.waiting = (b.waiting + 1) % b.size; b.waiting == 0 {
		close(open)
	}
	b.mu.Unlock()
	select {
	case <-open:
	case <-r.ctx.Done():
	}
	return schedule
}

func (r *Round) groupSize() int {
	if r.barrier == nil {
		return 1
	}
	return r.barrier.size
}

// pacer waits for the other servers. Their bursts are staggered, so that none always queues behind another.
func (r *Round) pacer(rate, burst int) *load.Pacer {
	return &load.Pacer{Schedule: r.awaitOthers(), Rate: rate, Burst: burst, Phase: float64(r.position) / float64(r.groupSize())}
}

// inTurn runs f for one server after the other. f must not wait for the others.
func (r *Round) inTurn(f func() error) error {
	for position := range r.groupSize() {
		if r.awaitOthers(); position == r.position && r.ctx.Err() == nil {
			if err := f(); err != nil {
				return err
			}
		}
	}
	r.awaitOthers()
	return r.ctx.Err()
}

// alone adapts a workload that needs the whole machine to a paired scenario.
func alone(run func(*Round) (report.Sample, error)) func(*Round) (report.Sample, error) {
	return func(r *Round) (sample report.Sample, err error) {
		err = r.inTurn(func() (err error) {
			sample, err = run(r)
			return err
		})
		return sample, err
	}
}

// settle waits until every server has been idle for the time `calm`, so that costs include background work and cover the same period.
func (r *Round) settle(calm time.Duration) error {
	ctx, cancel := context.WithTimeout(r.ctx, snapshotTimeout)
	defer cancel()
	if err := r.cluster.WaitIdle(ctx, r.scaled(calm)); err != nil {
		return err
	}
	r.awaitOthers()
	return nil
}
