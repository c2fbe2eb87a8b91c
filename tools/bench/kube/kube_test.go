package kube

import (
	"bytes"
	"compress/flate"
	"context"
	"errors"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// compression returns the factor by which the values shrink together.
func compression(values ...[]byte) float64 {
	var packed bytes.Buffer
	plain := slices.Concat(values...)
	w, _ := flate.NewWriter(&packed, flate.BestSpeed)
	_, _ = w.Write(plain)
	_ = w.Close()
	return float64(len(plain)) / float64(packed.Len())
}

func TestPodSizesAndRedundancy(t *testing.T) {
	config := Config{Seed: 7, Pods: 5000, Versions: 10}
	o := newObjects(config)
	var sizes []int
	median := 0
	for number := range o.Pods {
		value := o.value(nil, pods, number, number%o.Versions)
		if sizes = append(sizes, len(value)); len(value) > 11000 && len(value) < 13000 && number%burst == 0 {
			median = number
		}
		if got := numberOf(o.key(pods, number)); got != number {
			t.Fatalf("pod %d has the key of pod %d", number, got)
		}
	}
	slices.Sort(sizes)
	if low, middle, high := sizes[0], sizes[len(sizes)/2], sizes[len(sizes)-1]; low < 4000 || middle < 11000 || middle > 13000 || high < 50000 || high > 70000 {
		t.Errorf("sizes: min %d, median %d, max %d", low, middle, high)
	}
	pod := o.value(nil, pods, median, 8)
	alone := compression(pod)
	if alone < 2.5 || alone > 4 {
		t.Errorf("a pod shrinks %.1f times", alone)
	}
	for name, other := range map[string][]byte{"next version": o.value(nil, pods, median, 9), "sibling": o.value(nil, pods, median+1, 8)} {
		if both := compression(pod, other); bytes.Equal(pod, other) || both < 1.5*alone {
			t.Errorf("a pod and its %s shrink %.1f times", name, both)
		}
	}
	if !bytes.Equal(pod, newObjects(config).value(nil, pods, median, 8)) {
		t.Error("the same seed made another pod")
	}
	config.Encrypted = 1
	o = newObjects(config)
	if both := compression(o.value(nil, pods, median, 8), o.value(nil, pods, median, 9)); both > 1 {
		t.Errorf("encrypted versions shrink %.2f times", both)
	}
}

// example returns the history of one pod with three versions, at revisions 10, 20 and 30.
func example() (*history, []*mvccpb.KeyValue) {
	o, h := newObjects(Config{Pods: 1, Versions: 3}), newHistory(1, 3)
	var kvs []*mvccpb.KeyValue
	for version := range 3 {
		kv := &mvccpb.KeyValue{Key: o.key(pods, 0), Value: o.value(nil, pods, 0, version), Version: int64(version + 1), ModRevision: int64(10*version + 10)}
		h.writes[version].sum.Store(checksum(kv.Key, kv.Value))
		h.writes[version].revision = kv.ModRevision
		kvs = append(kvs, kv)
	}
	return h, kvs
}

func TestWrongEventsAreDetected(t *testing.T) {
	type stream = []*mvccpb.Event
	for name, change := range map[string]func(stream) stream{
		"correct":          func(s stream) stream { return s },
		"gap":              func(s stream) stream { return stream{s[0], s[2]} },
		"last one missing": func(s stream) stream { return s[:2] },
		"repeated":         func(s stream) stream { return append(s, s[2]) },
		"wrong value":      func(s stream) stream { s[2].Kv.Value[100]++; return s },
		"wrong revision":   func(s stream) stream { s[2].Kv.ModRevision++; return s },
		"no prev_kv":       func(s stream) stream { s[2].PrevKv = nil; return s },
		"old prev_kv":      func(s stream) stream { s[2].PrevKv = s[0].Kv; return s },
	} {
		h, kvs := example()
		var err error
		after := int64(0)
		for _, event := range change(stream{{Kv: kvs[0]}, {Kv: kvs[1], PrevKv: kvs[0]}, {Kv: kvs[2], PrevKv: kvs[1]}}) {
			if _, err = h.observe(event, after, true); err != nil {
				break
			}
			after = event.Kv.ModRevision
		}
		if err == nil {
			err = h.verifyWatched()
		}
		if (err == nil) != (name == "correct") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestWrongListingsAreDetected(t *testing.T) {
	h, kvs := example()
	for name, page := range map[string][]*mvccpb.KeyValue{
		"correct": kvs[1:2], "stale": kvs[:1], "too new": kvs[2:], "missing": nil, "repeated": {kvs[1], kvs[1]},
		"wrong value": {{Key: kvs[1].Key, Value: kvs[0].Value, Version: 2, ModRevision: 20}},
	} {
		l := h.newListing()
		l.revision = 25
		err := l.add(h, page)
		if err == nil {
			err = h.verifyListing(l)
		}
		if (err == nil) != (name == "correct") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestTheWatcherOfNodeLeasesFindsWrongEvents(t *testing.T) {
	d := New(Config{Pods: 100, Versions: 1})
	kv := func(number, version int, revision int64) *mvccpb.KeyValue {
		return &mvccpb.KeyValue{Key: d.key(leases, number), Value: d.value(nil, leases, number, version), ModRevision: revision}
	}
	for name, event := range map[string]*mvccpb.Event{
		"right":    {Kv: kv(0, 1, 3), PrevKv: kv(0, 0, 2)},
		"gap":      {Kv: kv(0, 1, 4), PrevKv: kv(0, 0, 2)},
		"value":    {Kv: kv(0, 2, 3), PrevKv: kv(0, 0, 2)},
		"previous": {Kv: kv(0, 1, 3), PrevKv: kv(0, 1, 2)},
		"key":      {Kv: kv(1, 1, 3), PrevKv: kv(1, 0, 2)},
	} {
		f := &Fleet{Driver: d, all: []node{{key: d.key(leases, 0), watchedRevision: 2}}}
		if err := f.observe(event, 3); (err == nil) != (name == "right") || errors.Is(err, ErrOverloaded) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestTheRequestsOfAnIdlePeriod(t *testing.T) {
	plane := New(Config{Pods: 100, Versions: 1}).NewControlPlane()
	counts := make([]int, len(plane))
	for i := range plane {
		plane[i].run = func(context.Context) error { counts[i]++; return nil }
	}
	if err := plane.Run(t.Context(), 1, nil); err != nil || !slices.Equal(counts, []int{150, 150, 30, 30, 300, 1, 30, 1, 30, 1, 30, 1}) {
		t.Error(counts, err)
	}
}
