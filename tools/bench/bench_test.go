package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/kube"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

func TestSelection(t *testing.T) {
	for _, c := range []struct {
		only, scenario, workload string
		want                     bool
	}{
		{"", "one-member", "put-64", true},
		{"put", "one-member", "put-64", true},
		{"put", "three-members", "3m-put-64", false},
		{"three-members", "three-members", "3m-put-64", true},
		{"stm,put-1", "one-member", "put-1000", false},
		{"stm,put-1", "one-member", "put-1", true},
		{"range", "one-member", "put-64", false},
		{"put", "tls", "tls-put-64", false},
		{"auth", "logins", "auth-login", true},
	} {
		var only []string
		if c.only != "" {
			only = strings.Split(c.only, ",")
		}
		if got := matches(only, c.scenario, c.workload); got != c.want {
			t.Errorf("%+v", c)
		}
	}
	if err := validateSelection([]string{"put", "nothing-like-this"}); err == nil {
		t.Error("a name that selects nothing is a mistake")
	}
	for _, set := range []string{quickWorkloads, smokeWorkloads, trainedWorkloads, strings.Join(report.PublishedWorkloads(), ",")} {
		if err := validateSelection(strings.Split(set, ",")); err != nil {
			t.Error(err)
		}
	}
}

// Names must be unique, a needed workload must come earlier in the same scenario, and every target must name an existing workload.
func TestScenarios(t *testing.T) {
	seen := map[string]bool{}
	for _, s := range scenarios() {
		mine := map[string]bool{"": true}
		for _, w := range s.Workloads {
			if seen[w.ID] || !mine[w.Needs] || w.Title == "" || w.Run == nil {
				t.Errorf("%+v", w)
			}
			seen[w.ID], mine[w.ID] = true, true
		}
	}
	for _, b := range report.Targets {
		if !seen[b.Workload] && b.Workload != report.MicroID {
			t.Errorf("a target for %s", b.Workload)
		}
	}
}

// A workload must have a target, a published row or a place in a preset, or be needed by one that has.
func TestEveryWorkloadIsUsed(t *testing.T) {
	used := strings.Split(quickWorkloads+","+smokeWorkloads+","+trainedWorkloads, ",")
	used = append(used, "scale-") // `make bench MODE=scale` judges these by their growth
	used = slices.Concat(used, report.PublishedWorkloads(), report.ScaleWorkloads())
	for _, target := range report.Targets {
		used = append(used, target.Workload)
	}
	env := &Env{Only: used}
	for _, s := range scenarios() {
		s.ID = "" // a workload with the name of its scenario must not select the others
		selected := env.selected(s)
		for _, w := range s.Workloads {
			if !slices.ContainsFunc(selected, func(other Workload) bool { return other.ID == w.ID }) {
				t.Errorf("nothing uses %s", w.ID)
			}
		}
	}
}

// Workloads that the selected ones need run, too. If a needed one fails, the workload that needs it fails, and the other server goes on.
// Only etcd gets a second attempt.
func TestTurns(t *testing.T) {
	var ran []string
	run := func(id string, err error) func(*Round) (report.Sample, error) {
		return func(r *Round) (report.Sample, error) {
			ran = append(ran, r.server.Name+":"+id)
			return report.Sample{"rate": 1}, err
		}
	}
	failing := errors.New("broken")
	s := Scenario{ID: "s", Workloads: []Workload{
		{ID: "a", Run: run("a", nil)}, {ID: "b", Run: run("b", failing)}, {ID: "c", Needs: "b", Run: run("c", nil)}, {ID: "d", Run: run("d", nil)},
	}}
	env := &Env{Servers: []proc.Server{{Name: "etcd"}, {Name: "rusd"}}, Rounds: 1, Only: []string{"c", "d"}, Quiet: true}
	measured := env.Run(t.Context(), s)
	if got := strings.Join(ran, " "); got != "etcd:b etcd:d etcd:b etcd:d rusd:b rusd:d" {
		t.Error(got)
	}
	if len(measured) != 3 || measured[1].ID != "c" || !strings.Contains(measured[1].Failed["rusd"], "b did not succeed") {
		t.Errorf("%+v", measured)
	}
	if err := failures(measured); err == nil || strings.Contains(err.Error(), "d on") {
		t.Errorf("only b and c failed: %v", err)
	}
}

// etcd fails once while rusd waits for it. The round is repeated, and leaves one sample for each.
func TestPairedServersAlternate(t *testing.T) {
	var ran []string
	s := Scenario{Paired: true, Workloads: []Workload{{ID: "a", Run: func(r *Round) (_ report.Sample, err error) {
		for i := 0; i < 2 && err == nil; i++ {
			err = r.inTurn(func() error {
				if ran = append(ran, r.server.Name); len(ran) == 1 {
					return errors.New("timed out")
				}
				return nil
			})
		}
		return report.Sample{}, err
	}}}}
	env := &Env{Servers: []proc.Server{{Name: "etcd"}, {Name: "rusd"}}, Rounds: 2, Quiet: true}
	w := env.Run(t.Context(), s)[0]
	if strings.Join(ran, " ") != "etcd etcd rusd etcd rusd rusd etcd rusd etcd" || len(w.Failed) != 0 || len(w.Samples["etcd"]) != 2 || len(w.Samples["rusd"]) != 2 {
		t.Errorf("%v: %+v", ran, w)
	}
}

func TestLongScenariosHaveOneRoundUnlessNamed(t *testing.T) {
	env := &Env{Servers: []proc.Server{{Name: "etcd"}, {Name: "rusd"}}, Rounds: 3}
	if long, short := env.rounds(Scenario{Long: true}), env.rounds(Scenario{}); long != 1 || short != 3 {
		t.Errorf("%d and %d rounds in a run of everything", long, short)
	}
	env.Only = []string{"s"}
	if named := env.rounds(Scenario{ID: "s", Long: true}); named != 3 {
		t.Errorf("%d rounds of a long one that was named", named)
	}
}

func TestScaleRunsOnlyByName(t *testing.T) {
	env := &Env{Servers: []proc.Server{{Name: "etcd"}, {Name: "rusd"}}, Rounds: 1}
	if len(env.selected(atScale())) != 0 {
		t.Error("it is in a run of everything")
	}
	env.Only = []string{"scale"}
	if workloads, turns := len(env.selected(atScale())), len(env.groups(atScale(), 0)); workloads != 7 || turns != 3 {
		t.Errorf("%d workloads in %d turns", workloads, turns)
	}
}

func TestBackupRunsOnRusdAndNeedsMinIO(t *testing.T) {
	env := &Env{Servers: []proc.Server{{Name: "etcd"}, {Name: "before"}, {Name: "rusd"}}, Rounds: 1, Quiet: true, MinIO: t.TempDir() + "/minio"}
	if turns := slices.Concat(env.groups(backingUp(), 0)...); len(turns) != 1 || turns[0].Name != "rusd" {
		t.Errorf("%+v", turns)
	}
	if measured := env.Run(t.Context(), backingUp()); len(measured) != 0 {
		t.Errorf("%d workloads without MinIO", len(measured))
	}
}

func TestACargoBuildRunsOnlyWhereItIsCompared(t *testing.T) {
	env := &Env{Servers: []proc.Server{{Name: "etcd"}, {Name: "rusd"}}, Cargo: "another"}
	if with, without := len(env.groups(Scenario{WithCargo: true}, 0)), len(env.groups(Scenario{}, 0)); with != 3 || without != 2 {
		t.Errorf("%d and %d turns", with, without)
	}
}

func TestACargoBuildMustHaveTheSameCommit(t *testing.T) {
	binary := func(commit string) string {
		path := filepath.Join(t.TempDir(), "rusd")
		script := "#!/bin/sh\necho 'Git SHA: " + commit + "\nrusd Version: 1.0.0\nBuild: x86_64-unknown-linux-gnu, optimized'\n"
		if err := os.WriteFile(path, []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for commit, ok := range map[string]bool{"aaa": true, "bbb": false} {
		if _, err := (options{rusd: binary("aaa"), cargo: binary(commit)}).checkBuilds(); (err == nil) != ok {
			t.Errorf("%s: %v", commit, err)
		}
	}
}

func TestFlags(t *testing.T) {
	if o, err := parse([]string{"-quick", "-rounds=3"}); err != nil || o.rounds != 3 || o.scale != 0.4 || o.only != quickWorkloads {
		t.Errorf("%+v, %v", o, err)
	}
	for _, args := range []string{"-publish -rounds=1", "-publish -rusd-only", "-publish -quick -rounds=3", "-pods=5", "-hold=0s",
		"-publish -rounds=1 -only=node-leases,put", "-encrypted=2"} {
		if _, err := parse(strings.Fields(args)); err == nil {
			t.Errorf("%s is accepted", args)
		}
	}
}

func TestInterrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	s := Scenario{ID: "s", Workloads: []Workload{{ID: "a", Run: func(*Round) (report.Sample, error) {
		cancel()
		return nil, errors.New("killed midway")
	}}}}
	env := &Env{Servers: []proc.Server{{Name: "etcd"}, {Name: "rusd"}}, Rounds: 3, Quiet: true}
	measured := env.Run(ctx, s)
	if len(measured) != 1 || len(measured[0].Failed)+len(measured[0].Samples) != 0 {
		t.Errorf("an interrupted round is neither a result nor a failure: %+v", measured[0])
	}
}

func TestLongestGap(t *testing.T) {
	start := time.Unix(1000, 0)
	moment := func(ms int) time.Time { return start.Add(time.Duration(ms) * time.Millisecond) }
	acks := []time.Time{moment(-5), moment(1), moment(3), moment(53), moment(54)}
	for _, c := range []struct {
		until int
		want  time.Duration
	}{{55, 50 * time.Millisecond}, {200, 146 * time.Millisecond}} {
		if got := longestGap(acks, start, moment(c.until)); got != c.want {
			t.Errorf("until %d: %v", c.until, got)
		}
	}
	if got := longestGap(nil, start, moment(7)); got != 7*time.Millisecond {
		t.Errorf("no acknowledgements: %v", got)
	}
}

func TestScale(t *testing.T) {
	r := &Round{env: &Env{Scale: 0.01}}
	if r.N(40000, 64) != 400 || r.N(1000, 64) != 64 || connsFor(1) != 1 || connsFor(64) != 21 || connsFor(1000) != 99 {
		t.Error("scaled")
	}
}

func TestTTLOutlivesGranting(t *testing.T) {
	if got := ttlFor(100000, 2000, 200*time.Millisecond); got != 35*time.Second { // 10 s to grant
		t.Error(got)
	}
	if got := ttlFor(1000, 1000, time.Minute); got != 135*time.Second {
		t.Error(got)
	}
}

func TestAnEventStandsForTheSkippedUpdatesOfItsPod(t *testing.T) {
	for last, complete := range map[byte]bool{1: false, 3: true} {
		watch := make(chan clientv3.WatchResponse, 2)
		for _, update := range []byte{4, last} {
			watch <- clientv3.WatchResponse{Events: []*clientv3.Event{{Kv: &mvccpb.KeyValue{Value: []byte{7: update}}}}}
		}
		close(watch)
		if err := recordArrivals(watch, 2, make([]time.Time, 5)); (err == nil) != complete {
			t.Errorf("updates 4 and %d of two pods: %v", last, err)
		}
	}
}

func TestOnlyANumberOfNodesThatWasHeldIsReported(t *testing.T) {
	for _, c := range []struct{ briefly, lastingly, want int }{
		{9000000, 9000000, 1000000}, {900000, 900000, 900000}, {300000, 300000, 300000}, {30000, 30000, 29687}, {100000, 80000, 72250}, {0, 0, 0}, {9000, 0, 0},
	} {
		attempts := 0
		sample, err := mostNodes(100000, 1000000, time.Second, time.Minute, func(nodes int, duration time.Duration) (report.Sample, error) {
			if attempts++; attempts == 1 || nodes > c.briefly || duration == time.Minute && nodes > c.lastingly { // the first one stalls
				return nil, kube.ErrOverloaded
			}
			return report.Sample{"nodes": float64(nodes)}, nil
		})
		if int(sample["nodes"]) != c.want || (err != nil) != (c.want == 0) || err == nil && sample["nodes_max"] != 1000000 {
			t.Errorf("%+v: %v, %v", c, sample, err)
		}
	}
	wrong := errors.New("a wrong event")
	if _, err := mostNodes(1000, 1000, 1, 2, func(int, time.Duration) (report.Sample, error) { return nil, wrong }); err != wrong {
		t.Errorf("a wrong answer is no overload: %v", err)
	}
}

func TestPublishingMeasuresWhatAPlainRunDoes(t *testing.T) {
	selected := func(o options) (ids []string) {
		env := &Env{Only: o.selection(), Publish: o.publish}
		for _, s := range scenarios() {
			for _, w := range env.selected(s) {
				ids = append(ids, w.ID)
			}
		}
		return ids
	}
	published := selected(options{publish: true})
	suite, err := loadSuite("missed.json")
	if err != nil || !slices.Contains(suite.Standard, "tls-fanout") || slices.Contains(suite.Standard, "to-etcd") {
		t.Fatal(suite.Standard, err)
	}
	missing := slices.DeleteFunc(slices.Concat(selected(options{}), report.PublishedWorkloads()), func(id string) bool { return slices.Contains(published, id) })
	if len(missing) > 0 {
		t.Errorf("%d workloads are not measured, such as %s", len(missing), missing[0])
	}
}

func TestCostsAreMeasuredBeforeAServerIsSaturated(t *testing.T) {
	for _, s := range scenarios() {
		saturated := false
		for _, w := range s.Workloads {
			if saturated && (strings.HasSuffix(w.ID, "-cost") || w.ID == "put-polite") {
				t.Errorf("%s inherits the memory of a load at full speed", w.ID)
				break
			}
			saturated = saturated || strings.HasSuffix(w.Title, ": throughput")
		}
	}
}

func TestDocumentsMatchTheResults(t *testing.T) {
	root, copied := os.DirFS("../.."), t.TempDir()
	files := []string{"README.md", "docs/benchmarks.json", "docs/benchmarks.md", "docs/benchmarks.svg"}
	suite, err := loadSuite("missed.json")
	if err = errors.Join(err, os.Mkdir(filepath.Join(copied, "docs"), 0o755)); err != nil {
		t.Fatal(err)
	}
	stored := map[string]string{}
	for _, file := range files {
		text, err := fs.ReadFile(root, file)
		if errors.Is(err, fs.ErrNotExist) { // there is no chart without figures
			continue
		}
		if err = errors.Join(err, os.WriteFile(filepath.Join(copied, file), text, 0o644)); err != nil {
			t.Fatal(err)
		}
		stored[file] = string(text)
	}
	if _, err := report.Render(filepath.Join(copied, "docs"), suite, nil); err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if text, _ := os.ReadFile(filepath.Join(copied, file)); string(text) != stored[file] {
			t.Errorf("%s is out of date: run tools/bin/bench -render", file)
		}
	}
}

func TestTheSearchForNodesDoublesAndThenBisects(t *testing.T) {
	for most, want := range map[int][]int{6400: {100, 200, 400, 400, 300, 350, 350, 325, 325, 312, 312, 300}, 100: {100, 100}} {
		var tried []int
		_, err := mostNodes(100, most, 1, 2, func(nodes int, _ time.Duration) (report.Sample, error) {
			if tried = append(tried, nodes); nodes > 300 {
				return nil, kube.ErrOverloaded
			}
			return report.Sample{}, nil
		})
		if err != nil || !slices.Equal(tried, want) {
			t.Errorf("up to %d: %v, %v", most, tried, err)
		}
	}
}
