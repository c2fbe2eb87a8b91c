//go:build ignore

package robustness

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.uber.org/zap"
)

// committedRequests replaces the step in which etcd's tests read the members' write-ahead logs. If
// the members do have such logs, because they are etcd, it also checks its result against them.
func committedRequests(reports []report.ClientReport, log *zap.Logger, cluster *e2e.EtcdProcessCluster) ([]model.EtcdRequest, error) {
	requests, unseen, err := reconstruct(reports)
	if err != nil {
		return nil, err
	}
	log.Info("Reconstructed the committed requests", zap.Int("requests", len(requests)), zap.Int("unseen-revisions", len(unseen)))
	if logged, err := report.PersistedRequestsCluster(zap.NewNop(), cluster); err == nil {
		events := func(requests []model.EtcdRequest) []model.PersistedEvent {
			return slices.DeleteFunc(model.NewReplay(requests).Events, func(e model.PersistedEvent) bool { return unseen[e.Revision] })
		}
		if !slices.Equal(events(requests), events(logged)) {
			return logged, errors.New("the reconstructed history differs from the write-ahead log")
		}
		log.Info("The reconstructed history agrees with the write-ahead log")
	}
	return requests, nil
}

// reconstruct returns the requests that the cluster has committed, judging by what its clients saw.
//
// A revision normally belongs to the write that was acknowledged with it, whatever the watches say.
// Any other revision belongs to a write that got no answer, and the watches tell which. If a
// compaction has overtaken them all, the revision is `unseen`, and a search finds a write that
// agrees with everything that clients saw later.
func reconstruct(reports []report.ClientReport) (requests []model.EtcdRequest, unseen map[int64]bool, err error) {
	h := history{answered: map[int64][]porcupine.Operation{}, events: map[int64][]model.WatchEvent{}}
	all := operations(reports)
	state := model.DeterministicModel(model.ModelKeys(all)).Init().(model.EtcdState)
	var compactions []model.EtcdRequest
	for _, op := range all {
		request, response := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse)
		switch failed := response.Error != ""; {
		case request.Type == model.Compact:
			// The checker drops a failed compaction that is not listed. Listed last, it may or may
			// not have happened, at any time.
			if failed {
				compactions = append(compactions, request)
			}
		case request.Type == model.LeaseGrant:
			// A grant makes no revision, and a client cannot use a lease before it has the answer.
			state, _ = state.Step(request)
			requests = append(requests, request)
		case failed && !request.IsRead():
			h.unanswered = append(h.unanswered, op)
		case !failed:
			if request.Type == model.Range && request.Range.Revision != 0 {
				// A read of the past is evidence about the revision that it asked for.
				response.Revision = request.Range.Revision
				op.Output = response
			}
			h.answered[response.Revision] = append(h.answered[response.Revision], op)
			h.last = max(h.last, response.Revision)
		}
	}
	for _, client := range reports {
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					h.events[event.Revision] = append(h.events[event.Revision], event)
					h.last = max(h.last, event.Revision)
				}
			}
		}
	}

	// If no order agrees with all the evidence, the server is wrong. The second attempt then settles
	// for any order, so that etcd's checks can say which guarantee was broken.
	for _, h.strict = range []bool{true, false} {
		h.used, h.unseen = map[int]bool{}, map[int64]bool{}
		if h.extend(state) {
			return slices.Concat(requests, h.writes, compactions), h.unseen, nil
		}
	}
	return nil, nil, fmt.Errorf("no request of any client can have made revision %d", h.explained+1)
}

// operations returns the operations of all clients, in the order in which they began.
func operations(reports []report.ClientReport) (all []porcupine.Operation) {
	for _, client := range reports {
		all = append(all, client.KeyValue...)
	}
	slices.SortFunc(all, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	return all
}

type history struct {
	// This is the evidence. The keys of the maps are revisions.
	answered   map[int64][]porcupine.Operation
	events     map[int64][]model.WatchEvent
	unanswered []porcupine.Operation
	last       int64

	// This is the state of the search. The keys of `used` are positions in `unanswered`.
	strict    bool
	writes    []model.EtcdRequest
	used      map[int]bool
	unseen    map[int64]bool
	explained int64
}

// extend appends a write for each revision after that of the state, and reports whether it could.
func (h *history) extend(before model.EtcdState) bool {
	h.explained = max(h.explained, before.Revision)
	if before.Revision >= h.last {
		return true
	}
	revision := before.Revision + 1
	try := func(op porcupine.Operation, certain bool) bool {
		request := op.Input.(model.EtcdRequest)
		after, _ := before.Step(request)
		if after.Revision != revision {
			return false
		}
		if (h.strict || !certain) && !h.fitsEvents(before, after) || h.strict && !h.fitsAnswers(before, after) {
			return false
		}
		h.writes = append(h.writes, request)
		if h.extend(after) {
			return true
		}
		h.writes = h.writes[:len(h.writes)-1]
		return false
	}

	for _, op := range h.answered[revision] {
		if reportsChange(op) {
			return try(op, true)
		}
	}
	// The answer to a revocation does not say whether it has deleted a key.
	for _, op := range h.answered[revision] {
		if op.Input.(model.EtcdRequest).Type == model.LeaseRevoke && try(op, false) {
			return true
		}
	}
	if len(h.events[revision]) == 0 {
		h.unseen[revision] = true
	}
	deadline := h.firstKnown(revision)
	for i, op := range h.unanswered {
		if op.Call < deadline && !h.used[i] {
			h.used[i] = true
			if try(op, false) {
				return true
			}
			h.used[i] = false
		}
	}
	return false
}

// reportsChange tells whether an answer says that its request has made a revision.
func reportsChange(op porcupine.Operation) bool {
	request, response := op.Input.(model.EtcdRequest).Txn, op.Output.(model.MaybeEtcdResponse).Txn
	if response == nil {
		return false
	}
	branch := request.OperationsOnSuccess
	if response.Failure {
		branch = request.OperationsOnFailure
	}
	return slices.ContainsFunc(branch, func(o model.EtcdOperation) bool { return o.Type == model.PutOperation }) ||
		slices.ContainsFunc(response.Results, func(r model.EtcdOperationResult) bool { return r.Deleted > 0 })
}

// firstKnown returns the time at which an answer first showed that the revision existed.
func (h *history) firstKnown(revision int64) int64 {
	first := int64(math.MaxInt64)
	for ; revision <= h.last; revision++ {
		for _, op := range h.answered[revision] {
			first = min(first, op.Return)
		}
	}
	return first
}

// fitsEvents tells whether a step agrees with every event that a watch has delivered for it.
func (h *history) fitsEvents(before, after model.EtcdState) bool {
	for _, event := range h.events[after.Revision] {
		old, existed := before.GetValue(event.Key)
		current, exists := after.GetValue(event.Key)
		if exists != (event.Type == model.PutOperation) || existed == event.IsCreate ||
			exists && (current.Value != event.Value || current.ModRevision != event.Revision) ||
			existed && event.PrevValue != nil && *event.PrevValue != *old {
			return false
		}
	}
	return true
}

// fitsAnswers tells whether every answer with a step's revision comes from that step or its result.
func (h *history) fitsAnswers(before, after model.EtcdState) bool {
	for _, op := range h.answered[after.Revision] {
		fits := func(state model.EtcdState) bool {
			_, expected := state.Step(op.Input.(model.EtcdRequest))
			return model.Match(expected, op.Output.(model.MaybeEtcdResponse))
		}
		if !fits(after) && !fits(before) {
			return false
		}
	}
	return true
}
