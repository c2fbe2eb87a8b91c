package load

import (
	"context"
	"sync"
	"time"
)

// lagMax is how far a server may fall behind the schedule before the schedule is delayed for all servers.
const lagMax = 500 * time.Millisecond

// Schedule is the clock that the servers of a paired run share. One that cannot keep up slows all down, so their rates stay equal.
type Schedule struct {
	mu    sync.Mutex
	start time.Time
}

// Pacer releases the requests to one server in bursts, at a fixed rate. A nil Pacer never waits.
type Pacer struct {
	Schedule    *Schedule
	Rate, Burst int
	Phase       float64 // share of the interval between bursts by which this server follows the first one
	issued      int
}

// Wait returns when the next request is due, or the context ends.
func (p *Pacer) Wait(ctx context.Context) {
	if p == nil {
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(time.Until(p.next(time.Now()))):
	}
}

func (p *Pacer) next(now time.Time) time.Time {
	s := p.Schedule
	s.mu.Lock()
	defer s.mu.Unlock()
	offset := time.Duration((float64(p.issued/p.Burst) + p.Phase) * float64(p.Burst) * float64(time.Second) / float64(p.Rate))
	p.issued++
	if s.start.IsZero() {
		s.start = now
	} else if earliest := now.Add(-lagMax - offset); s.start.Before(earliest) {
		s.start = earliest
	}
	return s.start.Add(offset)
}
