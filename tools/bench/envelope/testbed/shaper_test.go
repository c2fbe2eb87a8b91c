package testbed

import (
	"math/rand/v2"
	"testing"
	"time"
)

const ms = time.Millisecond

var epoch = time.Unix(1000, 0)

func newShaper(link Link) *shaper { return &shaper{link: link, random: rand.New(rand.NewPCG(1, 2))} }

func TestDelayAndTransmissionTimeAddUp(t *testing.T) {
	s := newShaper(Link{Delay: 50 * ms, Mbits: 1})
	// 1250 bytes take 10 ms. The second packet waits for the first, and an idle link saves up no credit.
	for _, packet := range []struct{ sent, arrival time.Duration }{{0, 60 * ms}, {0, 70 * ms}, {1000 * ms, 1060 * ms}, {1005 * ms, 1070 * ms}} {
		if arrival, ok := s.schedule(epoch.Add(packet.sent), 1250); !ok || arrival.Sub(epoch) != packet.arrival {
			t.Errorf("sent at %v: arrives at %v (%v), want %v", packet.sent, arrival.Sub(epoch), ok, packet.arrival)
		}
	}
}

func TestAnOverloadedLinkCarriesItsBandwidthAndDropsTheRest(t *testing.T) {
	s, carried := newShaper(Link{Mbits: 1}), 0
	for i := range 10_000 { // ten seconds at 10 Mbit/s
		now := epoch.Add(time.Duration(i) * ms)
		if arrival, ok := s.schedule(now, 1250); ok {
			carried++
			if waited := arrival.Sub(now); waited > queueTime+10*ms {
				t.Fatalf("packet %d waited for %v", i, waited)
			}
		}
	}
	if want := 1000 + int(queueTime/(10*ms)); carried != want {
		t.Errorf("carried %d packets, want %d", carried, want)
	}
}

func TestJitterVariesTheDelayWithoutReordering(t *testing.T) {
	s := newShaper(Link{Delay: 50 * ms, Jitter: 100 * ms})
	last, least, most := epoch, time.Hour, time.Duration(0)
	for i := range 10_000 {
		now := epoch.Add(time.Duration(i) * 30 * ms)
		arrival, ok := s.schedule(now, 100)
		if !ok || arrival.Before(last) {
			t.Fatalf("packet %d was dropped or overtook another", i)
		}
		last, least, most = arrival, min(least, arrival.Sub(now)), max(most, arrival.Sub(now))
	}
	if least < 50*ms || least > 55*ms || most < 145*ms || most > 150*ms {
		t.Errorf("delays from %v to %v, want 50 to 150 ms", least, most)
	}
}

func TestLossDropsItsShareOfThePackets(t *testing.T) {
	for _, c := range []struct {
		loss        float64
		least, most int
	}{{0, 0, 0}, {0.05, 4700, 5300}} {
		s, lost := newShaper(Link{Loss: c.loss}), 0
		for range 100_000 {
			if arrival, ok := s.schedule(epoch, 100); !ok {
				lost++
			} else if !arrival.Equal(epoch) {
				t.Fatalf("a link without delay delayed a packet by %v", arrival.Sub(epoch))
			}
		}
		if lost < c.least || lost > c.most {
			t.Errorf("loss %v: lost %d of 100000", c.loss, lost)
		}
	}
}
