package load

import (
	"testing"
	"time"
)

func TestServersAlternateAndALateOneDelaysAll(t *testing.T) {
	a := &Pacer{Schedule: &Schedule{}, Rate: 20, Burst: 2}
	b := &Pacer{Schedule: a.Schedule, Rate: 20, Burst: 2, Phase: 0.5}
	for i, step := range []struct {
		pacer        *Pacer
		nowMs, dueMs int64
	}{{a, 0, 0}, {a, 1, 0}, {b, 1, 50}, {b, 1, 50}, {a, 300, 100}, {a, 2600, 2100}, {b, 2600, 2150}} {
		if due := step.pacer.next(time.UnixMilli(step.nowMs)).UnixMilli(); due != step.dueMs {
			t.Errorf("request %d is due at %d ms instead of %d", i, due, step.dueMs)
		}
	}
}
