package main

import (
	"slices"
	"strings"
	"testing"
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
	if got := strings.Join(phaseNames(cell{failovers: 1, failoverOnly: true}), " "); got != "found rejoin place calm failover rejoin place calm silent-loss verify" {
		t.Error(got)
	}
	if once, fault := (cell{failovers: 1}), (cell{failovers: 3, fault: stalledQuorum}); len(once.phases()) != len(phases) || slices.Contains(phaseNames(fault), phaseRejoin) {
		t.Error(phaseNames(once), phaseNames(fault))
	}
}

func TestTheFailoverTableNamesSlowerMediansAndMissingSamples(t *testing.T) {
	etcd := &result{failoverSecs: map[string][]float64{phaseFailover: {9, 1, 2}, phaseSilentLoss: {4, 4}}}
	rusd := &result{failoverSecs: map[string][]float64{phaseFailover: {3, 3, 3}, phaseSilentLoss: {1, 4, 9}}}
	text := failoverTable([]server{{name: "etcd"}, {name: "rusd"}}, []cell{{name: "far", failovers: 3}}, [][]*result{{etcd, rusd}})
	for _, want := range []string{
		"| far | 2.00 (1.00-9.00) | **3.00 (3.00-3.00)** | 4.00 (4.00-4.00) | 4.00 (1.00-9.00) |",
		"kill, rusd is slower in `far`.", "silent loss, rusd is slower in no cell.", "etcd completed only 2 after a silent loss",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
}
