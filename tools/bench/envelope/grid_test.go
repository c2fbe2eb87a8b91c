package main

import (
	"testing"

	"rusd/tools/bench/envelope/testbed"
)

func TestCellsAreSelectedByPattern(t *testing.T) {
	cells, err := selectCells("loss-*,baseline,loss-5", false)
	if err != nil || len(cells) != 3 || cells[0].name != "baseline" || cells[1].name != "loss-1" || cells[2].name != "loss-5" {
		t.Errorf("got %v, %v", cells, err)
	}
	if _, err := selectCells("baseline,misspelt", false); err == nil {
		t.Error("a pattern that matches nothing was accepted")
	}
}

func TestConditionsOfOneMemberSpareTheOthers(t *testing.T) {
	c := cell{scope: leaderOnly, rtt: 500 * ms, fsync: 900 * ms}
	if far := (testbed.Link{Delay: 250 * ms}); c.link(0, 1) != far || c.link(2, 0) != far || c.link(1, 2) != (testbed.Link{}) {
		t.Errorf("links: %v, %v, %v", c.link(0, 1), c.link(2, 0), c.link(1, 2))
	}
	if c.limits(0).Fsync != 900*ms || c.limits(1).Fsync != 0 {
		t.Errorf("limits: %v, %v", c.limits(0), c.limits(1))
	}
}
