package report

import (
	"strings"
	"testing"
)

// lossTable returns the page's section about losses.
func lossTable(t *testing.T, dir string) string {
	_, rest, _ := strings.Cut(read(t, dir, pageFile), "\n## Losses\n")
	section, _, _ := strings.Cut(rest, "\n## ")
	return section
}

// both adds a metric with the same values in two rounds.
func both(w *Workload, metric string, etcd, rusd float64) *Workload {
	return with(with(w, "etcd", metric, etcd, etcd), "rusd", metric, rusd, rusd)
}

func TestLossesWithoutAPublishedRowCount(t *testing.T) {
	w := both(measured("list-pages", "time_s", pair{1, 3}, pair{1, 3}), "cpu_s", 1, 2)
	w.Title = "a paged LIST"
	dir := publishedIn(t, Suite{Reasons: map[string]string{"list-pages time_s": "It reads a | b."}}, headline(), w)
	expect(t, lossTable(t, dir), "| `list-pages` | time (s) | 1.00 | 3.00 | 3.00x | It reads a &#124; b. |", "| 2.00x | cause not measured |")
	expect(t, read(t, dir, readmeFile), "[2 of the 3 ratios](docs/benchmarks.md#losses) of 2 workloads", "| a paged LIST (time) |  | 3.00x, **loss** |")
}

func TestACauseIsNotRepeatedInTheNextRow(t *testing.T) {
	reasons := map[string]string{"list-pages time_s": "It reads.", "list-whole time_s": "It reads.", "restart time_s": "It reads."}
	workloads := []*Workload{headline()}
	for _, id := range []string{"list-pages", "list-stream", "list-whole", "restart"} {
		workloads = append(workloads, measured(id, "time_s", pair{1, 3}, pair{1, 3}))
	}
	var causes []string
	for line := range strings.Lines(lossTable(t, publishedIn(t, Suite{Reasons: reasons}, workloads...))) {
		if _, cause, isRow := strings.Cut(line, "3.00x | "); isRow {
			causes = append(causes, strings.TrimSuffix(cause, " |\n"))
		}
	}
	if got, want := strings.Join(causes, "; "), "It reads.; cause not measured; It reads.; As above."; got != want {
		t.Errorf("the causes are %q, not %q", got, want)
	}
}

func TestALossIsClearAndInMostRounds(t *testing.T) {
	for _, c := range []struct {
		metric string
		rounds []pair
		want   bool
	}{
		{"cpu_ms", []pair{{100, 106}, {100, 106}}, true},
		{"cpu_ms", []pair{{100, 104}, {100, 104}}, false},
		{"cpu_ms", []pair{{100, 200}, {100, 99}, {100, 200}}, false},
		{"cpu_ms", []pair{{100, 200}, {100, 99}, {100, 200}, {100, 200}}, true},
		{"cpu_ms", []pair{{100, 200}, {100, 99}, {100, 200}, {100, 200}, {100, 100}}, false},
		{"errors", []pair{{0, 3}, {0, 0}, {0, 1}, {0, 2}}, true},
		{"rate", []pair{{106, 100}, {106, 100}}, true},
		{"rate", []pair{{104, 100}, {104, 100}}, false},
		{"rate", []pair{{100, 0}, {100, 0}}, true},
		{"errors", []pair{{0, 3}, {0, 1}}, true},
		{"errors", []pair{{0, 3}, {0, 0}}, false},
		{"written_b", []pair{{0, 0.2}, {0, 0.1}}, false},
	} {
		dir := published(t, headline(), measured("saturated-leader", c.metric, c.rounds...))
		if table := lossTable(t, dir); strings.Contains(table, "`saturated-leader`") != c.want {
			t.Errorf("%+v:\n%s", c, table)
		}
		if c.metric == "cpu_ms" && strings.Contains(read(t, dir, pageFile), "**loss**") != c.want {
			t.Errorf("%+v: the published row has another rule", c)
		}
	}
}

func TestALossWithoutARatioIsCountedApart(t *testing.T) {
	readme := read(t, published(t, both(headline(), "errors", 0, 2)), readmeFile)
	expect(t, readme, "none of the 1 ratios", "Losses without a ratio: 1.")
}

func TestOnlyResultsAreCompared(t *testing.T) {
	w := headline()
	for _, metric := range []string{"pods", "logical_mib", "client_cpu_ms", "read_b", "cpu_factor", "disk_per_live"} {
		both(w, metric, 1, 2)
	}
	both(both(w, "offered", 2, 1), "paced_rate", 2, 1)
	with(w, "rusd", "thread_us", 1, 1)
	nodes := both(measured("node-leases", "nodes", pair{1, 9}, pair{1, 9}), "p99_ms", 1, 2)
	expect(t, read(t, published(t, w, nodes), readmeFile), "none of the 2 ratios")
}

func TestMemoryIsComparedOnlyAtEqualRates(t *testing.T) {
	for _, c := range []struct {
		id, rate string
		rusd     float64
		want     bool
	}{
		{"tls-put-64-cost", "paced_rate", 3010, true},
		{"auth-put-64-cost", "paced_rate", 2000, false},
		{"tls-put-64", "rate", 6000, false},
		{"tls-fanout", "events_rate", 6000, false},
		{"large-fill", "time_s", 1000, false},
		{"restart", "time_s", 1000, true},
	} {
		w := both(measured(c.id, "peak_mib", pair{1, 2}, pair{1, 2}), c.rate, 3000, c.rusd)
		table := lossTable(t, published(t, w))
		if strings.Contains(table, "peak RSS") != c.want || strings.Contains(table, "different rates") == c.want {
			t.Errorf("%+v:\n%s", c, table)
		}
	}
}

func TestTheSummarySaysIfWorkloadsAreMissing(t *testing.T) {
	suite := Suite{Standard: []string{"3m-put-64", "fill"}}
	const missing = "lack 1 of the 2 workloads"
	dir := publishedIn(t, suite, headline())
	expect(t, read(t, dir, readmeFile), missing)
	expect(t, lossTable(t, dir), missing)
	// A store is filled only once for all rounds.
	reject(t, read(t, publishedIn(t, suite, headline(), measured("fill", "time_s", pair{2, 1})), readmeFile), " lack ")
}
