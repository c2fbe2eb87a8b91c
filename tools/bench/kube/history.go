package kube

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(key, value []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value)
}

// write is one version of one object.
type write struct {
	sum      atomic.Uint32 // of key and value; stored before the request is sent
	sentAt   atomic.Int64  // nanoseconds since the Driver was made
	revision int64         // from the response; belongs to the writer
	watched  int64         // revision of the event; belongs to the watcher
}

// history holds all writes of one resource. Responses are verified against it.
type history struct {
	versions int // per object, at most
	writes   []write
}

func newHistory(objects, versions int) *history {
	return &history{versions, make([]write, objects*versions)}
}

// of returns the versions of an object.
func (h *history) of(number int) []write { return h.writes[number*h.versions:][:h.versions] }

// find returns the object and the version that kv is, or an error if that key and value were never sent.
func (h *history) find(kv *mvccpb.KeyValue) (number, version int, err error) {
	number, version = numberOf(kv.GetKey()), int(kv.GetVersion())-1
	if number < 0 || number >= len(h.writes)/h.versions || version < 0 || version >= h.versions ||
		h.of(number)[version].sum.Load() != checksum(kv.Key, kv.Value) {
		return 0, 0, fmt.Errorf("version %d of %q is not what was written", kv.GetVersion(), kv.GetKey())
	}
	return number, version, nil
}

// observe verifies and records an event, which must be later than revision `after`.
func (h *history) observe(event *mvccpb.Event, after int64, prevKV bool) (*write, error) {
	kv, prev := event.Kv, event.PrevKv
	number, version, err := h.find(kv)
	if err != nil {
		return nil, err
	}
	all := h.of(number)
	switch {
	case kv.ModRevision <= after || all[version].watched != 0:
		return nil, fmt.Errorf("the event of %q at revision %d is repeated or out of order: it follows revision %d", kv.Key, kv.ModRevision, after)
	case version > 0 && all[version-1].watched == 0:
		return nil, fmt.Errorf("the event for version %d of %q is missing", version, kv.Key)
	case (prev != nil) != (prevKV && version > 0):
		return nil, fmt.Errorf("prev_kv of %q at revision %d is missing or unexpected", kv.Key, kv.ModRevision)
	case prev != nil && (prev.ModRevision != all[version-1].watched || checksum(prev.Key, prev.Value) != all[version-1].sum.Load()):
		return nil, fmt.Errorf("prev_kv of %q at revision %d is wrong", kv.Key, kv.ModRevision)
	}
	all[version].watched = kv.ModRevision
	return &all[version], nil
}

// skipEvents prepares a watch that begins after the writes so far.
func (h *history) skipEvents() {
	for i := range h.writes {
		h.writes[i].watched = h.writes[i].revision
	}
}

// verifyWatched checks that each write had its event. Writers and the watcher must have ended.
func (h *history) verifyWatched() error {
	for i := range h.writes {
		if w := &h.writes[i]; w.watched != w.revision {
			return fmt.Errorf("the write at revision %d has an event with revision %d (0: none)", w.revision, w.watched)
		}
	}
	return nil
}

// listing is the result of a LIST, without the values.
type listing struct {
	revision int64
	listed   []int64 // by object: mod revision * history.versions + version, or 0
	count    int64
	last     []byte
	omits    func(number int) bool // the objects outside its range, if there are any
}

func (h *history) newListing() *listing {
	return &listing{listed: make([]int64, len(h.writes)/h.versions)}
}

// add verifies the values and the key order of a page.
func (l *listing) add(h *history, kvs []*mvccpb.KeyValue) error {
	for _, kv := range kvs {
		number, version, err := h.find(kv)
		if err != nil {
			return err
		}
		if bytes.Compare(kv.Key, l.last) <= 0 {
			return fmt.Errorf("%q follows %q", kv.Key, l.last)
		}
		l.listed[number], l.last = kv.ModRevision*int64(h.versions)+int64(version), kv.Key
		l.count++
	}
	return nil
}

// verifyListing checks that a listing has exactly the versions that were current at its revision. Writers must have ended.
func (h *history) verifyListing(l *listing) error {
	versions := int64(h.versions)
	for number, got := range l.listed {
		want, all := int64(0), h.of(number)
		for version := range all {
			if revision := all[version].revision; revision != 0 && revision <= l.revision {
				want = revision*versions + int64(version)
			}
		}
		if l.omits != nil && l.omits(number) {
			want = 0
		}
		if got != want {
			return fmt.Errorf("LIST at revision %d: pod %d has version %d and mod revision %d instead of %d and %d (revision 0: absent)",
				l.revision, number, got%versions+1, got/versions, want%versions+1, want/versions)
		}
	}
	return nil
}
