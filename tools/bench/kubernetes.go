package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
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
	// backgroundDelay is how long a server must be idle before its background work counts as done. rusd looks for some every two seconds.
	backgroundDelay = 2500 * time.Millisecond
	// largeQuota is 64 GiB.
	largeQuota = "--quota-backend-bytes=68719476736"
)

// kubernetesVariant is one way of running the Kubernetes workload.
type kubernetesVariant struct {
	id, title                string
	members                  int
	pods                     int
	rate, burst              int
	tls, noPrevKV, encrypted bool
}

// kubernetes returns the scenarios with the load of kube-apiserver.
func kubernetes() []Scenario {
	var all []Scenario
	for _, v := range []kubernetesVariant{
		{id: "k8s-1m", members: 1, pods: kubernetesPods, rate: 1000, burst: 64},
		{id: "k8s-steady", members: 1, pods: 256, rate: 300, burst: 1},
		{id: "k8s-burst", title: ", TLS", members: 1, pods: 256, rate: 300, burst: 32, tls: true},
		{id: "k8s-3m", title: ", 3 members, TLS", members: 3, pods: podsMin, rate: 100, burst: 1, tls: true},
		{id: "k8s-no-prev", title: ", without prev_kv", members: 1, pods: 1024, rate: 1000, burst: 64, noPrevKV: true},
		{id: "k8s-encrypted", title: ", partly encrypted", members: 1, pods: 1024, rate: 1000, burst: 64, encrypted: true},
	} {
		all = append(all, v.scenario())
	}
	return all
}

func (v kubernetesVariant) scenario() Scenario {
	title := "Kubernetes" + v.title + ": "
	return Scenario{
		ID: v.id, Members: v.members, Paired: true, TLS: v.tls, Long: v.pods == kubernetesPods, Flags: []string{largeQuota},
		Setup: func(r *Round) error {
			config := r.podConfig(r.pods(kubernetesPods)*v.pods/kubernetesPods, podVersions)
			if config.PrevKV = !v.noPrevKV; v.encrypted {
				config.Encrypted = r.env.Encrypted
			}
			r.kube = kube.New(config)
			return nil
		},
		Workloads: []Workload{
			{ID: v.id + "-load", Title: title + "64 writers" + atRate(v.rate, v.burst), Run: v.load,
				Note: "Costs include watches, LISTs, all compactions and the background work that follows."},
			{ID: v.id + "-compact", Title: title + "last compaction", Needs: v.id + "-load",
				Run:  func(r *Round) (report.Sample, error) { return r.compaction, nil },
				Note: "The end of the load: a physical compaction of all history, and the background work that follows it. No defragmentation."},
			{ID: v.id + "-list", Title: title + "first LIST after a restart, RangeStream", Needs: v.id + "-load",
				Run: alone(firstList((*kube.Driver).ListStream))},
			{ID: v.id + "-pages", Title: title + "first LIST after a restart, pages of 500", Needs: v.id + "-load",
				Run: alone(firstList((*kube.Driver).ListPages))},
		},
	}
}

// pods applies the command line to a scenario's default number of pods.
func (r *Round) pods(standard int) int { return cmp.Or(r.env.Pods, r.N(standard, 1)) }

func (r *Round) podConfig(pods, versions int) kube.Config {
	pods = max(pods, podsMin)
	// A smoke test needs several pages, too.
	return kube.Config{Seed: r.env.Seed, Pods: pods, Versions: versions, PageSize: min(pageLimit, pods/4), Who: r.who, Retries: &r.retries}
}

// podPhase runs f with the driver connected, and returns the members' costs. If calm is not zero, these include the work that the members
// do until they have been idle for that long. The time is always that of f alone.
func (r *Round) podPhase(calm time.Duration, f func(context.Context) error) (report.Sample, error) {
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
			err = r.settle(calm)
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

func (v kubernetesVariant) load(r *Round) (report.Sample, error) {
	leader, err := r.leader()
	if err != nil {
		return nil, err
	}
	// The watches use a follower, so that the result doesn't depend on who won the election.
	watched := r.endpoints()[(slices.Index(r.cluster.Members, leader)+1)%v.members]
	pacer := r.pacer(v.rate, v.burst)
	var result *kube.Result
	phase, err := r.podPhase(0, func(ctx context.Context) (err error) {
		if result, err = r.kube.Run(ctx, watched, pacer); err == nil {
			r.awaitOthers()
		}
		return err
	})
	if err == nil {
		r.compaction, err = compactPods(r)
	}
	if err != nil {
		return nil, err
	}
	updates := float64(len(result.Writes))
	perUpdate := func(metric string) float64 { return (phase[metric] + r.compaction[metric]) / updates }
	peak := func(metric string) float64 { return max(phase[metric], r.compaction[metric]) }
	sample := report.Sample{
		"pods": phase["pods"], "paced_rate": updates / result.Elapsed.Seconds(), "list_s": result.ListSecs,
		"p50_ms": report.Percentile(result.Writes, 50), "p99_ms": report.Percentile(result.Writes, 99),
		"event_p50_ms": report.Percentile(result.Events, 50), "event_p99_ms": report.Percentile(result.Events, 99),
		"progress_p50_ms": report.Percentile(result.Progress, 50), "progress_p99_ms": report.Percentile(result.Progress, 99),
		"cpu_ms": perUpdate("cpu_s") * 1e6, "written_b": perUpdate("written_mib") * (1 << 20),
		"anon_mib": peak("anon_mib"), "peak_disk_mib": peak("peak_disk_mib"),
	}
	if v.members == 1 {
		return sample, nil
	}
	metrics, err := metricsOf(leader)
	if err == nil && metrics["etcd_server_is_leader"] != 1 {
		err = errors.New("the leader changed during the load")
	}
	sample["replicated_b"] = metrics["etcd_network_peer_sent_bytes_total"] / updates
	return sample, err
}

// compactPods compacts all history, and measures what remains on disk.
func compactPods(r *Round) (report.Sample, error) {
	sample, err := r.podPhase(backgroundDelay, func(ctx context.Context) error {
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
