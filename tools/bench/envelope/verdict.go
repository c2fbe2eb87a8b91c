package main

import (
	"fmt"
	"math"
	"math/big"
	"slices"
)

// roundsMax bounds the repetitions of a cell. If both servers split votes equally often, rusd needs more elections in all of five rounds with
// a probability below 1/32, and far below that where most rounds are ties.
const roundsMax = 5

// round is one trial of each server, run at the same time under the same conditions.
type round struct{ etcd, rusd *result }

// deficits returns what etcd achieved in this round and rusd did not.
func (r round) deficits() []string {
	var deficits []string
	for _, f := range r.rusd.failed {
		if r.etcd.worked(f.phase) {
			deficits = append(deficits, fmt.Sprintf("%s failed: %s", f.phase, f.reason))
		}
	}
	for _, phase := range r.etcd.passed {
		if len(deficits) == 0 && !r.rusd.worked(phase) {
			deficits = append(deficits, phase+" was not reached")
		}
	}
	if r.etcd.worked(phaseFailover) && r.etcd.elections.unprovoked == 0 && r.rusd.elections.unprovoked > 0 {
		deficits = append(deficits, fmt.Sprintf("%d unprovoked elections, etcd had none", r.rusd.elections.unprovoked))
	}
	return deficits
}

// extraElections returns how many more elections rusd needed than etcd; 0 unless both got past the failover.
func (r round) extraElections() int {
	if !r.etcd.worked(phaseFailover) || !r.rusd.worked(phaseFailover) {
		return 0
	}
	return r.rusd.elections.total() - r.etcd.elections.total()
}

type verdict int

const (
	undecided verdict = iota // the cell needs another round
	pass
	fail
)

// judge decides a cell from its rounds so far, and gives the reason for a failure.
//
// A violation fails at once. A deficit may be due to a stall of the machine, so it is decided by best of three. Split votes are random in
// both servers, so extra elections fail a cell only if no round is without them.
func judge(rounds []round) (verdict, string) {
	withDeficit, equalOrBetter := 0, false
	for _, r := range rounds {
		if len(r.rusd.violations) > 0 {
			return fail, r.rusd.violations[0]
		}
		if len(r.deficits()) > 0 {
			withDeficit++
		} else if r.extraElections() <= 0 {
			equalOrBetter = true
		}
	}
	switch {
	case withDeficit >= 2:
		return fail, fmt.Sprintf("worse than etcd in %d of %d rounds", withDeficit, len(rounds))
	case equalOrBetter && len(rounds) > 2*withDeficit:
		return pass, ""
	case len(rounds) >= roundsMax:
		return fail, fmt.Sprintf("more elections than etcd, or worse, in all %d rounds", len(rounds))
	}
	return undecided, ""
}

// outcome is a cell with all its rounds.
type outcome struct {
	cell   cell
	rounds []round
}

// hadDeficit returns whether any round had a deficit, which deserves a look even if the cell passed.
func (o outcome) hadDeficit() bool {
	return slices.ContainsFunc(o.rounds, func(r round) bool { return len(r.deficits()) > 0 })
}

// electionBias compares the elections of the first rounds of all cells, which repetition has not selected. It returns in how many cells rusd
// needed more and fewer, and the probability of so many with more if both servers were alike (a one-sided sign test).
func electionBias(outcomes []outcome) (more, fewer int, probability float64) {
	for _, o := range outcomes {
		if extra := o.rounds[0].extraElections(); extra > 0 {
			more++
		} else if extra < 0 {
			fewer++
		}
	}
	n := more + fewer
	for k := more; k <= n; k++ {
		ways, _ := new(big.Int).Binomial(int64(n), int64(k)).Float64()
		probability += math.Ldexp(ways, -n)
	}
	return more, fewer, probability
}

// judgeGrid returns an error if a cell failed, if rusd tends to need more elections across the cells, or if nothing was compared.
func judgeGrid(outcomes []outcome) error {
	var failed []string
	compared := false
	for _, o := range outcomes {
		if v, _ := judge(o.rounds); v != pass {
			failed = append(failed, o.cell.name)
		}
		compared = compared || slices.ContainsFunc(o.rounds, func(r round) bool { return r.etcd.worked(phaseFound) })
	}
	if len(failed) > 0 {
		return fmt.Errorf("%d of %d cells failed: %v", len(failed), len(outcomes), failed)
	}
	if more, fewer, probability := electionBias(outcomes); probability < 0.01 {
		return fmt.Errorf("rusd needed more elections than etcd in %d cells and fewer in %d, which is unlikely to be chance", more, fewer)
	}
	if !compared {
		return fmt.Errorf("etcd founded a cluster in none of the %d cells, so nothing was compared", len(outcomes))
	}
	return nil
}
