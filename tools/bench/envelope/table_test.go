package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheTableShowsEveryRoundOfACellThatPassed(t *testing.T) {
	text := table([]outcome{{cell{name: "far", rtt: 300 * ms}, []round{{clean, noLarge}, {splitVote, clean}, {clean, clean}}}})
	for _, want := range []string{
		"| far | RTT 300 ms | 1+1+0; 1+2+0; 1+1+0 / 1+1+0; 1+1+0; 1+1+0 | - |\n",
		"1 of 1 cells pass.",
		"- `far`: rusd failed large; none; none.\n",
		"- `far`, round 1, rusd: large failed: timeout\n",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no line %q in\n%s", want, text)
		}
	}
}

func TestOnlyTheTextBetweenTheMarkersIsReplaced(t *testing.T) {
	beginMarker, endMarker := gridMarkers.begin, gridMarkers.end
	path := filepath.Join(t.TempDir(), "page.md")
	for before, after := range map[string]string{
		"head\n" + beginMarker + "old\n" + endMarker + "\ntail\n": "head\n" + beginMarker + "new\n" + endMarker + "\ntail\n",
		"no begin\n" + endMarker:                                  "no begin\n" + endMarker,
		beginMarker + "no end\n":                                  beginMarker + "no end\n",
	} {
		if err := os.WriteFile(path, []byte(before), 0o644); err != nil {
			t.Fatal(err)
		}
		err := gridMarkers.updatePage(path, "new\n")
		if got, _ := os.ReadFile(path); string(got) != after || (err != nil) != (before == after) {
			t.Errorf("%q became %q (%v)", before, got, err)
		}
	}
}
