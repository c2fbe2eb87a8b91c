package main

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func phaseNames(c cell) (names []string) {
	for _, p := range c.phases() {
		names = append(names, p.name)
	}
	return names
}

func TestTheClusterIsRestoredBetweenFailovers(t *testing.T) {
	if got := strings.Join(phaseNames(cell{failovers: 2}), " "); !strings.HasSuffix(got, "lease failover rejoin place calm failover snapshot verify") {
		t.Error(got)
	}
	if got := strings.Join(phaseNames(cell{failovers: 2, failoverOnly: true}), " "); got != "found rejoin place calm failover rejoin place calm failover verify" {
		t.Error(got)
	}
	if once, fault := (cell{failovers: 1}), (cell{failovers: 3, fault: stalledQuorum}); len(once.phases()) != len(phases) || slices.Contains(phaseNames(fault), phaseRejoin) {
		t.Error(phaseNames(once), phaseNames(fault))
	}
}

func failingOver(seconds ...time.Duration) *result {
	r := *clean
	for _, s := range seconds {
		r.failovers = append(r.failovers, s*time.Second)
	}
	return &r
}

func TestSeveralFailoversHaveAMedianAndARange(t *testing.T) {
	text := table([]outcome{{cell{name: "far"}, []round{{failingOver(9, 1, 2), failingOver(3)}}}})
	if !strings.Contains(text, "| 2.0 (1.0-9.0) |") || !strings.Contains(text, "| 3.0 |") {
		t.Error(text)
	}
	servers := []server{{name: "etcd"}, {name: "before"}, {name: "rusd"}}
	text = failoverTable(servers, []cell{{name: "far", rtt: 300 * ms}}, [][]*result{{failingOver(9, 1, 2), failingOver(), failingOver(3, 3)}})
	for _, want := range []string{"| far | RTT 300 ms | etcd | 3 | 2.00 (1.00-9.00) | 1 | |", "| before | 0 | - | 1 | |", "| rusd | 2 | 3.00 (3.00-3.00) | 1 | 1.50 |"} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
}
