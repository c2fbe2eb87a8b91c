package report

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestPercentileByNearestRank(t *testing.T) {
	var values []float64
	for i := 1; i <= 200; i++ {
		values = append(values, float64(i))
	}
	for p, want := range map[float64]float64{0: 1, 50: 100, 99: 198, 99.9: 200, 100: 200} {
		if got := Percentile(values, p); got != want {
			t.Errorf("p%v of 1..200 is %v, want %v", p, got, want)
		}
	}
	if Percentile(nil, 50) != 0 || Percentile([]float64{7}, 1) != 7 {
		t.Error("empty or single-element input")
	}
}

func TestMedian(t *testing.T) {
	values := []float64{9, 1, 5}
	if Median(values) != 5 || Median([]float64{4, 1, 3, 2}) != 2.5 || Median(nil) != 0 {
		t.Error("median")
	}
	if !slices.Equal(values, []float64{9, 1, 5}) {
		t.Error("Median must not sort its argument in place")
	}
}

// A ratio compares values of the same round, so a machine that gets slower for both servers doesn't change it.
func TestRatiosPairRounds(t *testing.T) {
	r, ok := Ratios([]float64{100, 50, 80, 99}, []float64{200, 100, 168})
	if !ok || r.Median != 2 || r.Low != 2 || r.High != 2.1 {
		t.Errorf("%+v", r)
	}
	if _, ok := Ratios(nil, []float64{1}); ok {
		t.Error("ratio without etcd values")
	}
}

func TestFormat(t *testing.T) {
	for v, want := range map[float64]string{
		0: "0", 0.0123: "0.012", 0.5: "0.50", 9.994: "9.99", 9.996: "10.0", 99.96: "100", 123.4: "123", 999.6: "1,000", 1234567: "1,234,567", -5: "-5.00",
	} {
		if got := Format(v); got != want {
			t.Errorf("%v: %q, want %q", v, got, want)
		}
	}
}

func example() *Workload {
	return &Workload{ID: "put-64", Title: "put 256 B, 64 clients", Members: 1, Machine: Machine{SyncMs: 0.5}, Samples: map[string][]Sample{
		"etcd": {{"rate": 10000, "p99_ms": 10, "cpu_ms": 100}, {"rate": 10500, "p99_ms": 11, "cpu_ms": 100}},
		"rusd": {{"rate": 20000, "p99_ms": 9, "cpu_ms": 40}, {"rate": 19950, "p99_ms": 11, "cpu_ms": 45}},
	}}
}

func TestTable(t *testing.T) {
	var out bytes.Buffer
	w := example()
	w.Disturbed = 0.4
	w.Samples["before"] = []Sample{{"rate": 40000}, {"rate": 39900}}
	PrintTable(&out, w, map[string]string{"put-64 p99_ms": "The disk is slow."})
	for _, want := range []string{
		"put 256 B, 64 clients", "other processes used up to 40 %", "10,250", "19,975", "1.95x (1.90-2.00)", "39,950", "0.50x",
		"missed p99: The disk is slow.", ">= 1.80x met", "<= 0.70x missed",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, out.String())
		}
	}
}

func TestJudge(t *testing.T) {
	w := &Workload{Machine: Machine{SyncMs: 2}, Samples: map[string][]Sample{"rusd": {{"put_max_ms": 11.5, "disk_mib": 130, "logical_mib": 100}}}}
	for _, c := range []struct {
		target Target
		want   string
	}{
		{Target{"", "put_max_ms", false, 10, OverSync}, "met"},
		{Target{"", "put_max_ms", false, 9, OverSync}, "missed"},
		{Target{"", "put_max_ms", false, 11, Own}, "missed"},
		{Target{"", "disk_mib", false, 1.2, OverLogical}, "missed"},
		{Target{"", "disk_mib", false, 1.3, OverLogical}, "met"},
		{Target{"", "put_max_ms", false, 1, RatioToEtcd}, "not measured"},
	} {
		if got := c.target.Judge(w).Verdict(); got != c.want {
			t.Errorf("%+v: %s, want %s", c.target, got, c.want)
		}
	}
	if (Target{Kind: Own}).Judge(nil).Verdict() != "not measured" {
		t.Error("no workload")
	}
}

func TestGrowthVerdict(t *testing.T) {
	for seconds, want := range map[float64]string{24: "met", 25: "missed"} {
		var out bytes.Buffer
		err := PrintGrowth(&out, []*Workload{{Samples: map[string][]Sample{Tenth: {{"time_s": 2}}, "rusd": {{"time_s": seconds}}}}})
		if (err == nil) != (want == "met") || !strings.Contains(out.String(), "the time: "+want) {
			t.Error(err, out.String())
		}
	}
}

// Every target names a metric that exists; MetricOf panics otherwise.
func TestTargetsName(t *testing.T) {
	for _, b := range Targets {
		MetricOf(b.Metric)
		if b.Limit() == "" {
			t.Error(b)
		}
	}
}

// measured returns a workload whose rounds are pairs of etcd's and rusd's value.
func measured(id, metric string, rounds ...[2]float64) *Workload {
	w := &Workload{ID: id, Samples: map[string][]Sample{}}
	for _, round := range rounds {
		for i, server := range []string{"etcd", "rusd"} {
			w.Samples[server] = append(w.Samples[server], Sample{metric: round[i]})
		}
	}
	return w
}

func read(t *testing.T, dir, file string) string {
	text, err := os.ReadFile(filepath.Join(dir, file))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestRangesAndAllLossesArePublished(t *testing.T) {
	type round = [2]float64
	dir := filepath.Join(t.TempDir(), "docs")
	if err := os.WriteFile(filepath.Join(dir, readmeFile), []byte(summaryBegin+summaryEnd), 0o644); err != nil {
		t.Fatal(err)
	}
	failed := measured("put-64-cost", "cpu_ms", round{2, 1}, round{2, 1})
	failed.Failed = map[string]string{"rusd": "wrong value"}
	for _, c := range []struct {
		w            *Workload
		page, readme string
	}{
		{measured("3m-put-64", "rate", round{100, 200}, round{150, 300}), "| 100-150 | 200-300 | 2.00x |", "| 2.00x |"},
		{measured("3m-put-64", "rate", round{100, 200}, round{100, 240}), "| 100 | 200-240 | 2.20x (2.00-2.40) |", "2.20x (2.00-2.40)"},
		{measured("idle-members", "idle_cpu_ms", round{1, 3}), "TLS (ms/s) | | | not measured", "none of the 1 "},
		{failed, "puts, 64 clients (ms) | | | not measured", "none of the 1 "},
		{measured("idle-members", "idle_cpu_ms", round{1, 3}, round{1, 2}), "| 200-240 |", "2.50x (2.00-3.00), **loss**"},
		{measured("3m-put-64", "rate", round{2, 1}, round{2, 1}), "0.50x, **loss**", "0.50x, **loss**"},
	} {
		_, err := Render(dir, Suite{}, []*Workload{c.w})
		if page, readme := read(t, dir, pageFile), read(t, dir, readmeFile); err != nil || !strings.Contains(page, c.page) || !strings.Contains(readme, c.readme) {
			t.Errorf("%+v: %v\n%s\n%s", c, err, page, readme)
		}
	}
	other := measured("3m-put-64", "rate", round{1, 2}, round{1, 2})
	other.Rusd = "another build"
	if Fits(dir, failed) != nil || Fits(dir, other) == nil {
		t.Error("only results of the same build fit")
	}
	if again, err := Render(dir, Suite{}, []*Workload{other}); err != nil || len(again) != len(PublishedWorkloads())-1 || strings.Contains(read(t, dir, readmeFile), "**loss**") {
		t.Error("two builds share the page", again, err)
	}
}

func TestRowsAtScaleShowTheirRangesAndLosses(t *testing.T) {
	type round = [2]float64
	results := &Results{Workloads: map[string]*Workload{}}
	if strings.Contains(markdown(results, Suite{}).page, "## Overload") {
		t.Error("a section without results")
	}
	results.Merge([]*Workload{measured("large-start", "time_s", round{1, 2}, round{1, 4}), measured("keys-get", "read_b", round{1, 50}, round{1, 50})})
	page := markdown(results, Suite{}).page
	for _, row := range []string{"| 1.00 | 2.00-4.00 | 3.00x (2.00-4.00), **loss** |\n", "| - | 50.0 | - |\n"} {
		if !strings.Contains(page, row) {
			t.Errorf("no %q in\n%s", row, page)
		}
	}
}

func TestMicro(t *testing.T) {
	dir := t.TempDir()
	for _, m := range micros {
		at := filepath.Join(dir, m.dir, "new")
		if err := os.MkdirAll(at, 0o755); err != nil {
			t.Fatal(err)
		}
		text := `{"mean":{"confidence_interval":{},"point_estimate":160000.0},"median":{"point_estimate":1.0}}`
		if err := os.WriteFile(filepath.Join(at, "estimates.json"), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	w, err := Micro(dir, Workload{Date: "today"})
	if err != nil {
		t.Fatal(err)
	}
	if got := w.Samples["rusd"][0]; got["engine_cpu_us"] != 10 || got["get_us"] != 160 || len(Rows(w)) != len(micros) || w.Date != "today" {
		t.Errorf("%+v", got)
	}
	if _, err := Micro(t.TempDir(), Workload{}); err == nil {
		t.Error("nothing was measured")
	}
}
