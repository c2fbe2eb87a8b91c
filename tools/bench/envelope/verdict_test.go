package main

import (
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// trialWith returns a result in which all phases worked except the named ones.
func trialWith(e elections, failed ...string) *result {
	r := &result{elections: e}
	for _, p := range phases {
		if slices.Contains(failed, p.name) {
			r.failed = append(r.failed, failure{p.name, "timeout"})
		} else {
			r.passed = append(r.passed, p.name)
		}
	}
	return r
}

var (
	clean     = trialWith(elections{1, 1, 0})
	splitVote = trialWith(elections{1, 2, 0})
	unseated  = trialWith(elections{1, 1, 1})
	noLarge   = trialWith(elections{1, 1, 0}, "large")
	noLeader  = &result{failed: []failure{{phaseFound, "timeout"}}}
	lostWrite = &result{passed: clean.passed, elections: clean.elections, violations: []string{"lost a write"}}
)

func TestJudge(t *testing.T) {
	equal := round{clean, clean}
	for name, c := range map[string]struct {
		rounds []round
		want   verdict
	}{
		"equal":                                  {[]round{equal}, pass},
		"fewer elections":                        {[]round{{splitVote, clean}}, pass},
		"only rusd works":                        {[]round{{noLeader, splitVote}}, pass},
		"both fail the same phase":               {[]round{{noLarge, noLarge}}, pass},
		"both lose their leader":                 {[]round{{unseated, unseated}}, pass},
		"each fails another phase":               {slices.Repeat([]round{{trialWith(clean.elections, "lease"), noLarge}}, 2), fail},
		"no leader twice":                        {slices.Repeat([]round{{clean, noLeader}}, 2), fail},
		"phases that rusd never reached":         {slices.Repeat([]round{{trialWith(clean.elections, phaseFound), noLeader}}, 2), fail},
		"one deficit in three rounds":            {[]round{{clean, noLarge}, equal, equal}, pass},
		"two deficits in three rounds":           {[]round{{clean, noLarge}, equal, {clean, unseated}}, fail},
		"etcd's split vote excuses no unseating": {slices.Repeat([]round{{splitVote, unseated}}, 2), fail},
		"split votes in some rounds":             {[]round{{clean, splitVote}, {clean, splitVote}, equal}, pass},
		"split votes in all rounds":              {slices.Repeat([]round{{clean, splitVote}}, roundsMax), fail},
		"a violation gets no second round":       {[]round{{clean, lostWrite}}, fail},
		"a violation where etcd fails":           {[]round{{noLeader, lostWrite}}, fail},
	} {
		for n := 1; n <= len(c.rounds); n++ {
			want := undecided
			if n == len(c.rounds) {
				want = c.want
			}
			if got, reason := judge(c.rounds[:n]); got != want || (reason != "") != (got == fail) {
				t.Errorf("%s, after %d rounds: verdict %d (%q), want %d", name, n, got, reason, want)
			}
		}
	}
}

func TestJudgeGrid(t *testing.T) {
	cells := func(n int, rounds ...round) []outcome { return slices.Repeat([]outcome{{rounds: rounds}}, n) }
	more := func(n int) []outcome { return cells(n, round{clean, splitVote}, round{clean, clean}) }
	for name, c := range map[string]struct {
		outcomes []outcome
		ok       bool
	}{
		"all equal":                    {cells(20, round{clean, clean}), true},
		"one cell fails":               {slices.Concat(cells(20, round{clean, clean}), cells(1, round{clean, lostWrite})), false},
		"split votes on both sides":    {slices.Concat(more(7), cells(4, round{splitVote, clean})), true},
		"six split votes in rusd only": {more(6), true}, // 1/64
		"seven":                        {more(7), false},
		"etcd works nowhere":           {cells(3, round{noLeader, noLeader}), false},
	} {
		if err := judgeGrid(c.outcomes); (err == nil) != c.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestMissingAndChangedValuesAreLost(t *testing.T) {
	acked := map[string][]byte{"kept": {1}, "changed": {2}, "missing": {3}}
	response := &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{
		{Key: []byte("changed"), Value: []byte{9}}, {Key: []byte("kept"), Value: []byte{1}}, {Key: []byte("never acknowledged")},
	}}
	if lost := lostWrites(acked, response); lost != 2 {
		t.Errorf("%d lost writes, want 2", lost)
	}
}
