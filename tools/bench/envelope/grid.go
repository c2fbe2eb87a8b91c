package main

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"rusd/tools/bench/envelope/testbed"
)

const ms = time.Millisecond

// scope says to which members the conditions of a cell apply.
type scope int

const (
	allMembers   scope = iota
	leaderOnly         // to the first member, which is made the leader
	followerOnly       // to the first member, which is made a follower
)

// cell is one set of conditions. They hold from before the first start.
type cell struct {
	name    string
	scope   scope
	rtt     time.Duration
	jitter  time.Duration // the largest addition to the round trip
	mbits   float64
	lossPct float64 // in each direction
	fsync   time.Duration
	cores   float64
	largeKB int    // the size of large values, if not 1 MB
	tls     bool   // between the members
	tuned   bool   // the heartbeat interval is the round trip, and the election timeout ten times that
	corner  bool   // part of -corners
	fault   *fault // happens once, after the cluster has formed

	// These come from the command line.
	failovers    int
	failoverOnly bool
}

var grid = []cell{
	{name: "baseline"},
	{name: "rtt-50", rtt: 50 * ms},
	{name: "rtt-120", rtt: 120 * ms},
	{name: "rtt-300", rtt: 300 * ms, corner: true},
	{name: "rtt-500", rtt: 500 * ms},
	{name: "rtt-jitter", rtt: 100 * ms, jitter: 200 * ms},
	{name: "rtt-300-tuned", rtt: 300 * ms, tuned: true},
	{name: "rtt-500-leader", rtt: 500 * ms, scope: leaderOnly},
	{name: "rtt-500-follower", rtt: 500 * ms, scope: followerOnly},
	{name: "fsync-100", fsync: 100 * ms},
	{name: "fsync-270", fsync: 270 * ms, corner: true},
	{name: "fsync-500", fsync: 500 * ms},
	{name: "fsync-900", fsync: 900 * ms},
	{name: "fsync-900-leader", fsync: 900 * ms, scope: leaderOnly},
	{name: "fsync-900-follower", fsync: 900 * ms, scope: followerOnly},
	{name: "mbit-100", mbits: 100},
	{name: "mbit-5", mbits: 5, corner: true},
	{name: "mbit-2", mbits: 2},
	{name: "mbit-1", mbits: 1},
	{name: "mbit-1-400k", mbits: 1, largeKB: 400}, // etcd can't replicate 1 MB over this link
	{name: "loss-1", rtt: 20 * ms, lossPct: 1},
	{name: "loss-5", rtt: 20 * ms, lossPct: 5},
	{name: "cpu-0.1", cores: 0.1},
	{name: "cpu-0.1-leader", cores: 0.1, scope: leaderOnly},
	{name: "cpu-0.1-follower", cores: 0.1, scope: followerOnly},
	{name: "wan-tls", rtt: 120 * ms, jitter: 30 * ms, mbits: 20, lossPct: 0.5, tls: true, corner: true},
	{name: "small-vm", rtt: 10 * ms, mbits: 50, fsync: 50 * ms, cores: 0.25},
	{name: "far-and-slow", rtt: 200 * ms, fsync: 200 * ms},
	{name: "dns-swapped", fault: swappedRecords},
	{name: "dns-dropping", fault: droppingAddress},
	{name: "dns-silent", fault: silentServer},
	{name: "stall", rtt: 40 * ms, fault: stalledQuorum},
}

// selectCells returns the cells that match one of the comma-separated shell patterns, or all if there is none.
func selectCells(patterns string, cornersOnly bool) ([]cell, error) {
	cells := slices.DeleteFunc(slices.Clone(grid), func(c cell) bool { return cornersOnly && !c.corner })
	if patterns == "" {
		return cells, nil
	}
	chosen := map[string]bool{}
	for pattern := range strings.SplitSeq(patterns, ",") {
		found := false
		for _, c := range cells {
			if matches, _ := path.Match(pattern, c.name); matches {
				chosen[c.name], found = true, true
			}
		}
		if !found {
			return nil, fmt.Errorf("no cell matches %q; -list prints their names", pattern)
		}
	}
	return slices.DeleteFunc(cells, func(c cell) bool { return !chosen[c.name] }), nil
}

func (c cell) usesNames() bool { return c.fault != nil && c.fault.needsDNS }

func (c cell) phases() []phase {
	if c.fault != nil {
		return recoveryPhases
	}
	at := slices.IndexFunc(phases, func(p phase) bool { return p.name == phaseFailover })
	another := []phase{{phaseRejoin, (*trial).rejoin}, {phasePlace, (*trial).place}, {"calm", (*trial).calm}, phases[at]}
	if c.failoverOnly {
		both := slices.Concat(another, another[:len(another)-1], []phase{{phaseSilentLoss, (*trial).silentLoss}})
		return slices.Concat(phases[:1], slices.Repeat(both, c.failovers), phases[len(phases)-1:])
	}
	return slices.Concat(phases[:at+1], slices.Repeat(another, max(c.failovers-1, 0)), phases[at+1:])
}

func (c cell) affects(member int) bool { return c.scope == allMembers || member == 0 }

func (c cell) link(from, to int) testbed.Link {
	if !c.affects(from) && !c.affects(to) {
		return testbed.Link{}
	}
	return testbed.Link{Delay: c.rtt / 2, Jitter: c.jitter / 2, Mbits: c.mbits, Loss: c.lossPct / 100}
}

func (c cell) limits(member int) testbed.Limits {
	if !c.affects(member) {
		return testbed.Limits{}
	}
	return testbed.Limits{Fsync: c.fsync, Cores: c.cores}
}

// flags returns the flags that both servers get, besides names and URLs.
func (c cell) flags() []string {
	flags := []string{fmt.Sprint("--snapshot-count=", snapshotCount), "--snapshot-catchup-entries=10"}
	if c.tuned {
		flags = append(flags, fmt.Sprint("--heartbeat-interval=", c.rtt.Milliseconds()), fmt.Sprint("--election-timeout=", 10*c.rtt.Milliseconds()))
	}
	return flags
}

func (c cell) largeBytes() int { return 1000 * cmp.Or(c.largeKB, 1000) }

// phaseTimeout is at least twice what the longest phase takes with etcd. It also ranks cells by how long they run.
func (c cell) phaseTimeout() time.Duration {
	timeout := time.Minute + 60*c.fsync + 20*c.rtt
	if c.mbits > 0 && !c.failoverOnly {
		timeout += time.Duration(float64(6*c.largeBytes()*8) / c.mbits * float64(time.Microsecond))
	}
	return timeout
}

// fastestCommit is the least time in which a write can become durable on a quorum.
func (c cell) fastestCommit() time.Duration {
	if c.scope != allMembers {
		return 0 // the two other members are a quorum
	}
	return c.rtt + c.fsync
}

// conditions describes the cell for the table.
func (c cell) conditions() string {
	var parts []string
	add := func(present bool, format string, args ...any) {
		if present {
			parts = append(parts, fmt.Sprintf(format, args...))
		}
	}
	add(c.rtt > 0 && c.jitter == 0, "RTT %d ms", c.rtt.Milliseconds())
	add(c.jitter > 0, "RTT %d-%d ms", c.rtt.Milliseconds(), (c.rtt + c.jitter).Milliseconds())
	add(c.mbits > 0, "%g Mbit/s", c.mbits)
	add(c.lossPct > 0, "%g %% loss", c.lossPct)
	add(c.fsync > 0, "fsync %d ms", c.fsync.Milliseconds())
	add(c.cores > 0, "%g core", c.cores)
	add(c.largeKB > 0, "values of %d kB", c.largeKB)
	add(c.tls, "peer TLS")
	add(c.tuned, "election timeout %v", 10*c.rtt)
	add(c.scope == leaderOnly, "leader only")
	add(c.scope == followerOnly, "one follower only")
	if c.fault != nil {
		parts = append(parts, c.fault.text)
	}
	add(len(parts) == 0, "none")
	return strings.Join(parts, ", ")
}
