package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os/exec"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/kube"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

const (
	copiedPrefix  = "/registry/"
	followRate    = 2000
	followSecs    = 10
	followWriters = 64
	// followedPods are updated in turn, each every two seconds. A copier that meets the target thus has no value to skip.
	followedPods = 4096
)

// copying compares `etcdctl make-mirror` between two etcds with `rusd copy --follow` between two rusds.
func copying() Scenario {
	title := "etcdctl make-mirror (etcd) and rusd copy (rusd): "
	return Scenario{ID: "copy", Long: true, Members: 1, Flags: []string{largeQuota}, Workloads: []Workload{
		{ID: "copy-first", Title: title + "first copy of pods", Run: firstCopy,
			Note: "From the copier's start until the target has every key. The memory is the copier's."},
		{ID: "copy-follow", Title: title + "following pod updates" + atRate(followRate, followWriters), Needs: "copy-first", Run: followUpdates,
			Note: "The lag lasts from the source's response until a watch on the target has that value or a later one."},
	}}
}

// standby is a target, and the copier that keeps it current.
type standby struct {
	*clientv3.Client
	copier *proc.Process
	ctx    context.Context // ends with the copier
}

func (r *Round) startCopier(target *Round) (*proc.Process, error) {
	from, to := r.endpoints()[0], target.endpoints()[0]
	if r.server.Name == "etcd" {
		return proc.Start(r.env.Etcdctl, []string{"make-mirror", "--endpoints=" + from, "--prefix=" + copiedPrefix, to})
	}
	return proc.Start(r.server.Bin, []string{"copy", "--follow", "--from=" + from, "--prefix=" + copiedPrefix, "--to=" + to})
}

func (r *Round) startStandby() error {
	target, err := r.beside(r.server, 1)
	if err != nil {
		return err
	}
	if err := target.start(); err != nil {
		return err
	}
	client, err := target.Client()
	if err != nil {
		return err
	}
	r.cleanups = append(r.cleanups, func() { client.Close() })
	copier, err := r.startCopier(target)
	if err != nil {
		return err
	}
	r.cleanups = append(r.cleanups, copier.Kill9)
	ctx, fail := context.WithCancelCause(r.ctx)
	go func() {
		ctx, cancel := context.WithTimeout(ctx, phaseTimeout)
		defer cancel()
		_ = copier.WaitGone(ctx) // the workloads wait in vain either way
		fail(fmt.Errorf("the copier has ended or hangs: %s", copier.LogTail()))
	}()
	r.standby = &standby{client, copier, ctx}
	return nil
}

// firstCopy leaves the copier running, for followUpdates.
func firstCopy(r *Round) (report.Sample, error) {
	if r.server.Name == "before" {
		if help, err := exec.Command(r.server.Bin, "--help").Output(); err != nil || !bytes.Contains(help, []byte("\n  copy\n")) {
			return nil, err
		}
	}
	r.kube = kube.New(r.podConfig(r.pods(kubernetesPods), 1))
	if _, err := r.podPhase(backgroundDelay, func(ctx context.Context) error { return r.kube.WritePods(ctx, 0) }); err != nil {
		return nil, err
	}
	if err := r.startStandby(); err != nil {
		return nil, err
	}
	s := r.standby
	for {
		response, err := s.Get(s.ctx, copiedPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return nil, errors.Join(context.Cause(s.ctx), err)
		}
		took := time.Since(s.copier.Started)
		if response.Count == int64(r.kube.Pods) {
			usage, err := proc.ReadUsage(s.copier.Pid())
			return report.Sample{
				"pods": float64(r.kube.Pods), "logical_mib": mib(r.kube.LiveBytes()), "time_s": took.Seconds(),
				"copy_rate": float64(r.kube.LiveBytes()) / 1e6 / took.Seconds(), "copier_mib": mib(usage.PeakBytes),
			}, err
		}
		sleep(s.ctx, max(took/100, 5*time.Millisecond)) // counting costs the target more as it fills
	}
}

// followUpdates appends the number of each update to the pod's value.
func followUpdates(r *Round) (report.Sample, error) {
	s := r.standby
	if s == nil { // an earlier rusd without the command
		return nil, nil
	}
	// As a multiple of the writers, so that each pod has one writer, and its updates are in order.
	count := min(r.kube.Pods, followedPods) / followWriters * followWriters
	pods, err := s.Get(s.ctx, copiedPrefix, clientv3.WithPrefix(), clientv3.WithLimit(int64(count)))
	if err != nil {
		return nil, errors.Join(context.Cause(s.ctx), err)
	}
	updates := r.N(followRate*followSecs, followWriters)
	acked, arrived := make([]time.Time, updates), make([]time.Time, updates)
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	watched := make(chan error, 1)
	go func() {
		watched <- recordArrivals(s.Watch(ctx, copiedPrefix, clientv3.WithPrefix(), clientv3.WithRev(pods.Header.Revision+1)), count, arrived)
	}()
	return r.withPool(followWriters, func(p *pool) (report.Sample, error) {
		if err := p.run(updates, r.pacer(followRate, followWriters), func(ctx context.Context, c *client, i int) error {
			pod := pods.Kvs[i%count]
			_, err := c.Put(ctx, string(pod.Key), string(pod.Value)+string(binary.BigEndian.AppendUint64(nil, uint64(i))))
			acked[i] = time.Now()
			return err
		}); err != nil {
			return nil, err
		}
		if err := <-watched; err != nil {
			return nil, errors.Join(context.Cause(s.ctx), err)
		}
		lags := make([]float64, updates)
		for i := range lags {
			lags[i] = max(ms(arrived[i].Sub(acked[i])), 0)
		}
		lag := percentiles(lags)
		usage, err := proc.ReadUsage(s.copier.Pid())
		return report.Sample{
			"paced_rate": p.rate(), "lag_p50_ms": lag["p50_ms"], "lag_p99_ms": lag["p99_ms"], "lag_max_ms": lag["max_ms"],
			"copier_mib": mib(usage.PeakBytes),
		}, err
	})
}

// recordArrivals returns once every update has arrived. An event also stands for the skipped updates of its pod.
func recordArrivals(watch clientv3.WatchChan, pods int, arrived []time.Time) error {
	missing := len(arrived)
	for response := range watch {
		if err := response.Err(); err != nil {
			return err
		}
		now := time.Now()
		for _, event := range response.Events {
			value := event.Kv.Value
			if len(value) < 8 || binary.BigEndian.Uint64(value[len(value)-8:]) >= uint64(len(arrived)) {
				return fmt.Errorf("the target has a change of %s that is not an update", event.Kv.Key)
			}
			for i := int(binary.BigEndian.Uint64(value[len(value)-8:])); i >= 0 && arrived[i].IsZero(); i -= pods {
				arrived[i] = now
				missing--
			}
		}
		if missing == 0 {
			return nil
		}
	}
	return fmt.Errorf("%d updates did not arrive", missing)
}
