package main

import (
	"context"
	"fmt"
	"io"
	"os"

	"rusd/tools/bench/kube"
	"rusd/tools/bench/report"
)

const (
	scalePods    = 150000
	revisionBump = 1 << 32
)

// atScale measures how the time and the memory of each operation grow with the number of pods.
func atScale() Scenario {
	write := func(version int) func(*Round) (report.Sample, error) {
		return func(r *Round) (report.Sample, error) {
			sample, err := r.podPhase(0, func(ctx context.Context) error { return r.kube.WritePods(ctx, version) })
			if err == nil {
				sample["rate"], sample["logical_mib"] = sample["pods"]/sample["time_s"], mib(r.kube.LiveBytes())
			}
			return sample, err
		}
	}
	return Scenario{
		ID: "scale", Members: 1, Growth: true, Flags: []string{largeQuota},
		Setup: func(r *Round) error {
			pods := max(r.pods(scalePods), 10*podsMin)
			if r.server.Name == report.Tenth {
				pods /= 10
			}
			r.kube = kube.New(r.podConfig(pods, 2))
			if r.env.BumpRevision {
				return r.bumpRevision()
			}
			return nil
		},
		Workloads: []Workload{
			{ID: "scale-fill", Title: "scale: create all pods", Run: write(0)},
			{ID: "scale-update", Title: "scale: update each pod once, with periodic compaction", Needs: "scale-fill", Run: write(1)},
			{ID: "scale-compact", Title: "scale: physical compaction", Needs: "scale-update", Run: compactPods},
			{ID: "scale-restart", Title: "scale: restart, until the first linearizable get", Needs: "scale-fill", Run: restartCleanly},
			// After the restart, because the cache of recent writes would serve ten times the share of the smaller store.
			{ID: "scale-list", Title: "scale: LIST each of 50 namespaces, pages of 500", Needs: "scale-restart", Run: func(r *Round) (report.Sample, error) {
				return r.podPhase(0, r.kube.ListNamespaces)
			}},
			{ID: "scale-snapshot", Title: "scale: snapshot save", Note: "The client counts the bytes and discards them.", Needs: "scale-fill", Run: streamSnapshot},
			{ID: "scale-join", Title: "scale: add a second member as learner, promote it, first linearizable get", Needs: "scale-fill", Run: func(r *Round) (report.Sample, error) {
				return r.joinSecond(func(join func(context.Context) error) (report.Sample, error) { return r.podPhase(0, join) })
			}},
		},
	}
}

// bumpRevision restores the empty member from its own snapshot, so that all later revisions exceed 32 bits.
func (r *Round) bumpRevision() error {
	defer os.Remove(r.snapshot())
	if _, err := saveSnapshot(r); err != nil { // its probe writes a key, without which there is no revision to bump
		return err
	}
	r.cluster.Kill9()
	m := r.cluster.Members[0]
	if err := os.RemoveAll(m.Dir); err != nil {
		return err
	}
	if _, err := r.restoreInto(m, r.restoreTool(), fmt.Sprintf("--bump-revision=%d", revisionBump), "--mark-compacted"); err != nil {
		return err
	}
	if err := r.start(); err != nil {
		return err
	}
	_, err := r.podPhase(0, func(ctx context.Context) error {
		revision, err := r.kube.Revision(ctx)
		if err == nil && revision < revisionBump {
			return fmt.Errorf("the revision is %d after a restore with --bump-revision", revision)
		}
		return err
	})
	return err
}

func streamSnapshot(r *Round) (report.Sample, error) {
	var size int64
	sample, err := r.podPhase(0, func(ctx context.Context) (err error) {
		size, err = r.copySnapshot(ctx, io.Discard)
		return err
	})
	if err != nil {
		return nil, err
	}
	if size < r.kube.LiveBytes() {
		return nil, fmt.Errorf("the snapshot has %d bytes, but keys and values have %d", size, r.kube.LiveBytes())
	}
	sample["snapshot_mib"] = mib(size)
	return sample, nil
}

// joinSecond is timed from the start of the new member's process. Afterwards all pods are verified on that member.
func (r *Round) joinSecond(measure func(join func(context.Context) error) (report.Sample, error)) (report.Sample, error) {
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(r.ctx, phaseTimeout)
	defer cancel()
	seat, err := r.cluster.AddSeat()
	if err != nil {
		return nil, err
	}
	id, err := addLearner(ctx, client, seat.PeerURL)
	if err != nil {
		return nil, err
	}
	sample, err := measure(func(ctx context.Context) error { return r.launchLearner(ctx, client, seat, id) })
	if err != nil {
		return nil, err
	}
	defer r.kube.Close()
	if err := r.kube.Connect([]string{seat.ClientURL}); err != nil {
		return nil, err
	}
	return sample, r.kube.ListNamespaces(ctx)
}
