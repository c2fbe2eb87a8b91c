package main

import (
	"context"
	"fmt"
	"runtime/debug"
	"time"

	"rusd/tools/bench/kube"
	"rusd/tools/bench/report"
)

const (
	kubernetesPods = 10000
	podsMin        = 100
	podVersions    = 10
	encryptedShare = 0.5
	// phaseTimeout only ends a run that hangs. A phase with a million pods takes minutes.
	phaseTimeout = time.Hour
	// largeQuota is 64 GiB.
	largeQuota = "--quota-backend-bytes=68719476736"
)

// kubernetesVariant is one way of running the Kubernetes workload.
type kubernetesVariant struct {
	id, title string
	members   int
	divisor   int // of the number of pods
	prevKV    bool
	encrypted bool
}

// kubernetes returns the scenarios with the load of kube-apiserver.
func kubernetes() []Scenario {
	var all []Scenario
	for _, v := range []kubernetesVariant{
		{id: "k8s-1m", members: 1, divisor: 1, prevKV: true},
		{id: "k8s-3m", title: ", 3 members", members: 3, divisor: 5, prevKV: true},
		{id: "k8s-no-prev", title: ", without prev_kv", members: 1, divisor: 4},
		{id: "k8s-encrypted", title: ", partly encrypted", members: 1, divisor: 4, prevKV: true, encrypted: true},
	} {
		all = append(all, v.scenario())
	}
	return all
}

func (v kubernetesVariant) scenario() Scenario {
	title := "Kubernetes" + v.title + ": "
	return Scenario{
		ID: v.id, Members: v.members, Long: true, Flags: []string{largeQuota},
		Setup: func(r *Round) error {
			config := r.podConfig(kubernetesPods, v.divisor, podVersions)
			if config.PrevKV = v.prevKV; v.encrypted {
				config.Encrypted = r.env.Encrypted
			}
			r.kube = kube.New(config)
			return nil
		},
		Workloads: []Workload{
			{ID: v.id + "-load", Title: title + "updates, watches and LISTs", Run: kubernetesLoad,
				Note: "CPU and disk writes include the background work that follows the load."},
			{ID: v.id + "-compact", Title: title + "last compaction", Needs: v.id + "-load", Run: compactPods,
				Note: "A physical compaction of all history, and the background work that follows it. No defragmentation."},
			{ID: v.id + "-list", Title: title + "first LIST after a restart, RangeStream", Needs: v.id + "-compact",
				Run: firstList((*kube.Driver).ListStream)},
			{ID: v.id + "-pages", Title: title + "first LIST after a restart, pages of 500", Needs: v.id + "-compact",
				Run: firstList((*kube.Driver).ListPages)},
		},
	}
}

// podConfig applies the command line to a scenario's default number of pods.
func (r *Round) podConfig(pods, divisor, versions int) kube.Config {
	if pods = r.N(pods, 1); r.env.Pods > 0 {
		pods = r.env.Pods
	}
	pods = max(pods/divisor, podsMin)
	// A smoke test needs several pages, too.
	return kube.Config{Seed: r.env.Seed, Pods: pods, Versions: versions, PageSize: min(pageLimit, pods/4)}
}

// podPhase runs f with the driver connected, and returns the members' costs. If calm is not zero, these include the work that the members
// do until they have been idle for that long. The time is always that of f alone.
func (r *Round) podPhase(calm time.Duration, f func(context.Context) error) (report.Sample, error) {
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // responses are large, and the collector shares the cores with the members
	ctx, cancel := context.WithTimeout(r.ctx, phaseTimeout)
	defer cancel()
	defer r.kube.Close()
	if err := r.kube.Connect(r.endpoints()); err != nil {
		return nil, err
	}
	var took time.Duration
	stop := r.cluster.SamplePeaks()
	cost, err := r.Cost(func() (float64, error) {
		begin := time.Now()
		err := f(ctx)
		if took = time.Since(begin); err == nil && calm > 0 {
			err = r.cluster.WaitIdle(ctx, time.Duration(float64(calm)*min(r.env.Scale, 1)))
		}
		return 1, err
	})
	peaks := stop()
	if err != nil {
		return nil, err
	}
	return report.Sample{
		"pods": float64(r.kube.Pods), "time_s": took.Seconds(), "cpu_s": cost["cpu_ms"] / 1e6, "written_mib": mib(int64(cost["written_b"])),
		"anon_mib": mib(peaks.AnonBytes), "peak_disk_mib": mib(peaks.DiskBytes),
	}, nil
}

func kubernetesLoad(r *Round) (report.Sample, error) {
	// The watches use a follower, so that the result doesn't depend on who won the election.
	leader, err := r.leader()
	if err != nil {
		return nil, err
	}
	watched := r.cluster.Members[0]
	if watched == leader {
		watched = r.cluster.Members[len(r.cluster.Members)-1]
	}
	var result *kube.Result
	phase, err := r.podPhase(time.Second, func(ctx context.Context) (err error) {
		result, err = r.kube.Run(ctx, watched.ClientURL)
		return err
	})
	if err != nil {
		return nil, err
	}
	updates := float64(len(result.Writes))
	return report.Sample{
		"pods": phase["pods"], "rate": updates / result.Elapsed.Seconds(), "list_s": result.ListSecs,
		"p50_ms": report.Percentile(result.Writes, 50), "p99_ms": report.Percentile(result.Writes, 99),
		"event_p50_ms": report.Percentile(result.Events, 50), "event_p99_ms": report.Percentile(result.Events, 99),
		"progress_p50_ms": report.Percentile(result.Progress, 50), "progress_p99_ms": report.Percentile(result.Progress, 99),
		"cpu_ms": phase["cpu_s"] * 1e6 / updates, "written_b": phase["written_mib"] * (1 << 20) / updates,
		"anon_mib": phase["anon_mib"], "peak_disk_mib": phase["peak_disk_mib"],
	}, nil
}

// compactPods compacts all history, and measures what remains on disk.
func compactPods(r *Round) (report.Sample, error) {
	sample, err := r.podPhase(5*time.Second, func(ctx context.Context) error {
		revision, err := r.kube.Revision(ctx)
		if err != nil {
			return err
		}
		return r.kube.Compact(ctx, revision, true)
	})
	if err != nil {
		return nil, err
	}
	disk, err := r.cluster.DiskBytes()
	if err != nil {
		return nil, err
	}
	sample["disk_mib"], sample["logical_mib"] = mib(disk), mib(r.kube.LiveBytes())
	sample["disk_per_live"] = sample["disk_mib"] / float64(len(r.cluster.Members)) / sample["logical_mib"]
	return sample, nil
}

// firstList restarts the cluster and lists all pods. The peak memory includes the startup; time and CPU do not.
func firstList(list func(*kube.Driver, context.Context) error) func(*Round) (report.Sample, error) {
	return func(r *Round) (report.Sample, error) {
		restart, err := restartCleanly(r)
		if err != nil {
			return nil, err
		}
		sample, err := r.podPhase(0, func(ctx context.Context) error { return list(r.kube, ctx) })
		if err != nil {
			return nil, err
		}
		return report.Sample{
			"pods": sample["pods"], "time_s": sample["time_s"], "restart_s": restart["time_s"], "cpu_s": sample["cpu_s"],
			"anon_mib": max(sample["anon_mib"], restart["anon_mib"]),
		}, nil
	}
}

// restartCleanly stops the members with SIGTERM, and measures their startup until the first linearizable get.
func restartCleanly(r *Round) (report.Sample, error) {
	ctx, cancel := context.WithTimeout(r.ctx, phaseTimeout)
	defer cancel()
	if err := r.cluster.Stop(ctx); err != nil {
		return nil, err
	}
	stop := r.cluster.SamplePeaks()
	err := r.startWithin(phaseTimeout)
	peaks := stop()
	if err != nil {
		return nil, fmt.Errorf("restart: %w", err)
	}
	return report.Sample{"pods": float64(r.kube.Pods), "time_s": r.boot["time_s"], "cpu_s": r.boot["cpu_s"], "anon_mib": mib(peaks.AnonBytes)}, nil
}
