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
	floor, ok := NoiseFloor([]float64{100, 110, 105})
	if !ok || floor < 0.099 || floor > 0.101 {
		t.Errorf("floor %v", floor)
	}
	if _, ok := NoiseFloor([]float64{1}); ok {
		t.Error("one run has no floor")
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
		"put 256 B, 64 clients", "other processes used up to 40 %", "10,250", "19,975", "1.95x (1.90-2.00)", " 5 %", "39,950", "0.50x",
		"missed p99: The disk is slow.", ">= 1.80x met", "<= 0.70x missed", "<= 0.45x met",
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

// With TLS etcd keeps half of its throughput here, and rusd 60 %. So the ratio between the two gets better by a fifth.
func TestRatioToBaseline(t *testing.T) {
	sample := func(plain, first, second float64) Sample {
		return Compared([]Sample{{"rate": plain - 10, "max_ms": 1}, {"rate": plain + 10}}, []Sample{{"rate": first, "max_ms": 4}, {"rate": second, "max_ms": 8}})
	}
	w := &Workload{Samples: map[string][]Sample{"etcd": {sample(100, 40, 60)}, "rusd": {sample(200, 120, 120)}}}
	if got := w.Samples["etcd"][0]; got["rate"] != 50 || got["plain_rate"] != 100 || got["max_ms"] != 8 || len(got) != 3 {
		t.Errorf("%+v", got)
	}
	for _, c := range []struct {
		kind     Kind
		measured string
	}{{OverPlainRatio, "1.20x"}, {OverPlain, "0.60x"}} {
		if got := (Target{"", "rate", true, 0.9, c.kind}).Judge(w); got.Measured != c.measured || !got.Known {
			t.Errorf("%+v", got)
		}
	}
	if (Target{"", "cpu_ms", true, 0.9, OverPlainRatio}).Judge(w).Known {
		t.Error("CPU was not measured")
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

// published returns three equal rounds of all published workloads, in which rusd's figures are half of etcd's.
func published(build string) []*Workload {
	var all []*Workload
	for _, id := range PublishedWorkloads() {
		w := &Workload{ID: id, Rusd: build, Date: "2026-01-01", Command: "make bench-publish", Samples: map[string][]Sample{}}
		for server, value := range map[string]float64{"etcd": 100, "rusd": 50} {
			for range PublishedRoundsMin {
				sample := Sample{}
				for _, m := range Metrics {
					sample[m.ID] = value
				}
				w.Samples[server] = append(w.Samples[server], sample)
			}
		}
		all = append(all, w)
	}
	return all
}

func readPage(t *testing.T, dir string) string {
	page, err := os.ReadFile(filepath.Join(dir, pageFile))
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

// Every ratio is rusd / etcd, and losses and noise are marked. A later run replaces only the workloads that it has measured.
func TestPage(t *testing.T) {
	dir, first := t.TempDir(), published("a")
	first[0].Samples["etcd"][0]["cpu_ms"] = 121
	first[0].Samples["etcd"][0]["rate"] = 119
	noisy, err := Render(dir, first)
	if err != nil || len(noisy) != 1 || noisy[0].Metric != "cpu_ms" {
		t.Fatal(noisy, err)
	}
	for _, want := range []string{
		"| updates (/s) | higher | 100 | 50.0 | 0.50 | 19 % | 0 % | `k8s-1m-load`, 50 pods | **loss** |",
		"| server CPU per 1,000 updates (ms) | lower | 100 | 50.0 | 0.50 | 21 % | 0 % | `k8s-1m-load`, 50 pods | **noisy** |",
	} {
		if page := readPage(t, dir); !strings.Contains(page, want) {
			t.Errorf("no %q in\n%s", want, page)
		}
	}
	again := published("a")[:1]
	again[0].Date = "2026-01-02"
	if noisy, err := Render(dir, again); err != nil || len(noisy) != 0 || !strings.Contains(readPage(t, dir), "| 2026-01-01, 2026-01-02 |") {
		t.Error(noisy, err, readPage(t, dir))
	}
}

// An incomplete run leaves the page as it is, and results of two builds never share it.
func TestPublishingIsRefused(t *testing.T) {
	dir := t.TempDir()
	if _, err := Render(dir, published("a")); err != nil {
		t.Fatal(err)
	}
	page, short, failed := readPage(t, dir), published("b"), published("b")
	short[1].Samples["etcd"] = short[1].Samples["etcd"][1:]
	failed[1].Failed = map[string]string{"rusd": "wrong prev_kv"}
	for name, run := range map[string][]*Workload{"two rounds": short, "failure": failed, "part of another build": published("b")[1:]} {
		if _, err := Render(dir, run); err == nil || readPage(t, dir) != page {
			t.Errorf("%s: %v", name, err)
		}
	}
	if same, other := Fits(dir, published("a")[0]), Fits(dir, published("b")[0]); same != nil || other == nil {
		t.Error(same, other)
	}
	if _, err := Render(dir, published("b")); err != nil || readPage(t, dir) == page {
		t.Errorf("a complete run of another build: %v", err)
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
