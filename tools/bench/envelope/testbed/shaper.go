package testbed

import (
	"math/rand/v2"
	"time"
)

// Link describes one direction between two hosts. The zero value delivers every packet at once.
type Link struct {
	Delay  time.Duration // one way
	Jitter time.Duration // the largest additional delay; it never reorders packets
	Mbits  float64       // bandwidth in Mbit/s, IP headers included; 0 is unlimited
	Loss   float64       // the fraction of packets that is lost at random
}

// queueTime is the size of the buffer in front of a link with limited bandwidth, as the time to drain it. Packets that find it full are dropped,
// as by a router, so TCP's congestion control works as it does on a real link.
const queueTime = 200 * time.Millisecond

// shaper decides the fate of the packets of one link. It reads no clock.
type shaper struct {
	link        Link
	random      *rand.Rand
	busyUntil   time.Time // when all queued packets will have been sent
	lastArrival time.Time
}

// schedule returns when a packet of this size that is sent now arrives, or false if it is dropped.
func (s *shaper) schedule(now time.Time, bytes int) (time.Time, bool) {
	sent := now
	if s.link.Mbits > 0 {
		start := later(now, s.busyUntil)
		if start.Sub(now) > queueTime {
			return time.Time{}, false
		}
		sent = start.Add(time.Duration(float64(bytes*8) / s.link.Mbits * float64(time.Microsecond)))
		s.busyUntil = sent
	}
	if s.random.Float64() < s.link.Loss {
		return time.Time{}, false
	}
	jitter := time.Duration(s.random.Float64() * float64(s.link.Jitter))
	s.lastArrival = later(s.lastArrival, sent.Add(s.link.Delay+jitter))
	return s.lastArrival, true
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
