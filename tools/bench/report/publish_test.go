package report

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

type pair = [2]float64

// published renders the workloads beside an empty README, and returns the directory of the page.
func published(t *testing.T, workloads ...*Workload) string {
	return publishedIn(t, Suite{}, workloads...)
}

func publishedIn(t *testing.T, suite Suite, workloads ...*Workload) string {
	dir := filepath.Join(t.TempDir(), "docs")
	if err := os.WriteFile(filepath.Join(dir, readmeFile), []byte(summaryBegin+summaryEnd), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := Render(dir, suite, workloads); err != nil {
		t.Fatal(err)
	}
	return dir
}

// with adds a metric of one server, with a value for each round.
func with(w *Workload, server, metric string, values ...float64) *Workload {
	for round, value := range values {
		if round == len(w.Samples[server]) {
			w.Samples[server] = append(w.Samples[server], Sample{})
		}
		w.Samples[server][round][metric] = value
	}
	return w
}

func expect(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in\n%s", part, text)
		}
	}
}

func reject(t *testing.T, text, part string) {
	t.Helper()
	if strings.Contains(text, part) {
		t.Errorf("%q in\n%s", part, text)
	}
}

func headline() *Workload { return measured("3m-put-64", "rate", pair{1, 2}, pair{1, 2}) }

func TestTheWorstLossMayBeInAnyTable(t *testing.T) {
	slight := measured("idle-members", "idle_cpu_ms", pair{10, 11}, pair{10, 11})
	for title, worst := range map[string]*Workload{
		"peak rate of puts of 500 KB": measured("overload-1m-large-slow", "plain_rate", pair{4, 1}, pair{4, 1}),
		"small get beside LISTs":      measured("shared-lists", "get_p99_ms", pair{1, 4}, pair{1, 4}),
	} {
		readme := read(t, published(t, headline(), slight, worst), readmeFile)
		expect(t, readme, title, "2 of the 3 ratios")
		reject(t, readme, "idle members")
	}
}

func TestAWorstLossThatIsAHeadlineIsShownOnce(t *testing.T) {
	for _, second := range []pair{{2, 1}, {4, 1}} {
		readme := read(t, published(t, measured("3m-put-64", "rate", pair{2, 1}, second)), readmeFile)
		if strings.Count(readme, "**loss**") != 1 {
			t.Error(readme)
		}
	}
}

func TestOverloadNeedsMoreThanEachPeakInEveryRound(t *testing.T) {
	for offered, want := range map[pair]bool{{1.2, 1.1}: true, {1.2, 0.88}: false, {0.9, 3}: false, {2, 1}: false} {
		w := measured("overload-3m-small-fast", "offered", pair{5, 5}, offered)
		page := read(t, published(t, with(with(w, "etcd", "rate", 1, 1), "rusd", "rate", 2, 2)), pageFile)
		if strings.Contains(page, "256 B under overload") != want || strings.Contains(page, "256 B at the client's highest rate") == want {
			t.Errorf("offered %v:\n%s", offered, page)
		}
	}
}

func TestTheSummaryNamesCoresAndRounds(t *testing.T) {
	two, three := headline(), measured("3m-range-l-64", "rate", pair{1, 2}, pair{1, 2}, pair{1, 2})
	two.Machine = Machine{Cores: 2, CPU: "Some CPU"}
	three.Machine = two.Machine
	expect(t, read(t, published(t, two), readmeFile), "2 cores of Some CPU", "median of 2 rounds")
	expect(t, read(t, published(t, two, three), readmeFile), "median of 2 to 3 rounds")
}

func TestTheEstimateUsesTheBusiestStage(t *testing.T) {
	w := measured("saturated-put", "cpu_ms", pair{60, 20}, pair{60, 20})
	reject(t, read(t, published(t, w), pageFile), "## Estimate")
	with(with(with(w, "rusd", "consensus_us", 6, 8), "rusd", "writer_us", 2, 2), "rusd", "thread_us", 6, 8)
	expect(t, read(t, published(t, w), pageFile), "## Estimate", "| 7.00 | 2.00 | 7.00 (6.00-8.00) | 140,000 |")
}

func TestTheChartHasTheRowsOfTheSummary(t *testing.T) {
	dir := published(t, headline(), measured("large-start", "time_s", pair{1, 3}, pair{1, 3}))
	chart := read(t, dir, chartFile)
	expect(t, chart, "throughput of small puts", "2.00x", ">0.50x<", "shorter is better", "cold page cache", "3.00x, loss", "prefers-color-scheme")
	expect(t, read(t, dir, readmeFile), "(docs/benchmarks.svg)")
	if err := xml.Unmarshal([]byte(chart), new(struct{})); err != nil {
		t.Error(err)
	}
	if err := os.Remove(filepath.Join(dir, resultsFile)); err != nil {
		t.Fatal(err)
	}
	_, err := Render(dir, Suite{}, nil)
	if _, statErr := os.Stat(filepath.Join(dir, chartFile)); err != nil || statErr == nil {
		t.Error("the chart outlives its figures", err)
	}
}

func TestThePagesNameTheBuild(t *testing.T) {
	w := with(measured("saturated-put", "cpu_ms", pair{60, 20}, pair{60, 20}), Cargo, "cpu_ms", 25, 25)
	expect(t, read(t, published(t, headline()), pageFile), "kind of build was not recorded")
	w.Build = Build{Kind: Packaged, Target: "x86_64-unknown-linux-musl"}
	shown := headline()
	shown.Build = w.Build
	dir := published(t, w, shown)
	expect(t, read(t, dir, pageFile), "packaged binary", "x86_64-unknown-linux-musl", "| 20.0 | 25.0 | 1.25x | 0.42x |")
	expect(t, read(t, dir, readmeFile), "packaged binary", "1.25 times")
	other := *w
	other.Build.Kind = Cargo
	if Fits(dir, w) != nil || Fits(dir, &other) == nil {
		t.Error("only results of the same kind of build fit")
	}
	delete(w.Samples, Cargo)
	expect(t, read(t, published(t, w), pageFile), "No `cargo` build was measured")
}

func TestTheStatedBuildMustAgreeWithTheBinary(t *testing.T) {
	const musl, gnu = "x86_64-unknown-linux-musl, optimized", "x86_64-unknown-linux-gnu, optimized"
	for c, ok := range map[[2]string]bool{
		{Packaged, musl}: true, {PackagedWithoutProfile, musl}: true, {Cargo, gnu}: true,
		{Packaged, gnu}: false, {"", musl}: false, {"fast", musl}: false, {Cargo, "x86_64-unknown-linux-gnu, unoptimized"}: false, {Cargo, ""}: false,
	} {
		if _, err := NewBuild(c[0], c[1]); (err == nil) != ok {
			t.Errorf("%q: %v", c, err)
		}
	}
}

func TestCopiersAreOnThePageAndTheirLossesCount(t *testing.T) {
	dir := published(t, headline(), measured("copy-follow", "lag_max_ms", pair{100, 200}, pair{100, 400}))
	expect(t, read(t, dir, pageFile), "| make-mirror | rusd copy |", "| lag behind pod updates, maximum (ms) | 100 | 200-400 |")
	expect(t, read(t, dir, readmeFile), "lag behind", "1 of the 2 ratios")
}

func TestAHeldLoadIsPublishedWithItsDuration(t *testing.T) {
	w := with(with(measured("node-leases", "nodes", pair{20000, 50000}), "etcd", "held_s", 120), "rusd", "held_s", 120)
	expect(t, read(t, published(t, w), pageFile), "| 120 s measured | 20,000 | 50,000 | 2.50x |")
}

func TestTargetsWithConditions(t *testing.T) {
	for nodes, met := range map[pair]bool{{20000, 40000}: true, {60000, 90000}: false, {60000, 100000}: true} {
		if measured("node-leases", "nodes", nodes).Judge("nodes")[0].Met != met {
			t.Error(nodes)
		}
	}
	w := measured("k8s-3m-load", "cpu_ms", pair{100, 55})
	for kind, targets := range map[string]int{Cargo: 1, Packaged: 2} {
		if w.Build.Kind = kind; len(w.Judge("cpu_ms")) != targets {
			t.Error(kind, w.Judge("cpu_ms"))
		}
	}
}

func TestEmptyColumnsAreOmitted(t *testing.T) {
	got := withoutEmptyColumns("text\n| a | b | c |\n|---|---|---:|\n| 1 | - | |\n| 2 | | 3 |\n")
	if got != "text\n| a | c |\n|---|---:|\n| 1 | |\n| 2 | 3 |\n" {
		t.Error(got)
	}
}

func TestUnstableRoundsOfEtcdHaveNoRatio(t *testing.T) {
	for etcd, want := range map[pair]string{{0, 1.5}: "| 0-1.50 | 12.0 | etcd varies |", {1, 2.1}: "| 1.00-2.10 | 12.0 | etcd varies |", {1, 2}: "| 9.00x (6.00-12.0) |"} {
		dir := published(t, headline(), measured("overload-1m-large-slow", "rate", pair{etcd[0], 12}, pair{etcd[1], 12}))
		expect(t, read(t, dir, pageFile), want)
		if readme := read(t, dir, readmeFile); strings.Contains(readme, "of the 1 ratios") != strings.Contains(want, "varies") {
			t.Errorf("%v:\n%s", etcd, readme)
		}
	}
}

func TestAnyRowMayLackItsRatio(t *testing.T) {
	unstable := []pair{{10, 1}, {30, 1}}
	w := with(with(measured("saturated-put", "cpu_ms", unstable...), Cargo, "cpu_ms", 2, 2), "before", "cpu_ms", 4, 4)
	shared := measured("shared-lists", "get_p99_ms", unstable...)
	w.Build.Kind, shared.Build.Kind = Packaged, Packaged
	dir := published(t, w, shared)
	expect(t, read(t, dir, pageFile), "| 10.0-30.0 | 1.00 | etcd varies |\n", "| 1.00 | 2.00 | 2.00x |\n", "on one connection (ms) | 10.0-30.0 | 1.00 | etcd varies |")
	if again, err := Render(dir, Suite{}, nil); err != nil || !slices.Contains(again, w.ID) {
		t.Error("it is not measured again:", again, err)
	}
}

func TestAnUnstableEtcdHidesNoLoss(t *testing.T) {
	dir := published(t, headline(), measured("large-start", "time_s", pair{1, 9}, pair{3, 9}))
	expect(t, lossTable(t, dir), "| 1.00-3.00 | 9.00 | etcd varies |")
	expect(t, read(t, dir, pageFile), "| etcd varies, **loss** |")
	expect(t, read(t, dir, readmeFile), "Losses without a ratio: 1.")
}

func TestANumberOfNodesAtTheBoundIsALowerLimit(t *testing.T) {
	for _, c := range []struct {
		nodes pair
		bound float64 // Results from before the search went upwards have none.
		want  string
		met   bool
	}{
		{pair{80000, 100000}, 0, "| 80,000 | at least 100,000 | at least 1.25x |", true},
		{pair{80000, 100000}, 400000, "| 80,000 | 100,000 | 1.25x |", false},
		{pair{80000, 400000}, 400000, "| 80,000 | at least 400,000 | at least 5.00x |", true},
		{pair{400000, 200000}, 400000, "| at least 400,000 | 200,000 | at most 0.50x, **loss** |", false},
		{pair{400000, 400000}, 400000, "| at least 400,000 | at least 400,000 |\n", true},
	} {
		w := measured("node-leases", "nodes", c.nodes)
		if c.bound > 0 {
			with(with(w, "etcd", "nodes_max", c.bound), "rusd", "nodes_max", c.bound)
		}
		expect(t, read(t, published(t, w), pageFile), c.want)
		if w.Judge("nodes")[0].Met != c.met {
			t.Errorf("%+v: the target has the wrong verdict", c)
		}
	}
}
