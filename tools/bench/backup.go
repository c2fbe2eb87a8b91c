package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/load"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

const (
	backupKeys     = 500000
	backupValue    = 2000
	backupChanges  = 100000
	backupCostSecs = 30
	// segmentInterval is the server's interval between uploads. A member's CPU is counted this long after its last put, to include them.
	segmentInterval = 3 * time.Second
	// idleWindow spans two of an idle cluster's uploads.
	idleWindow = 2 * time.Minute
)

// backingUp measures continuous backup to a MinIO on loopback, which shares the machine's CPUs and disk with the members.
func backingUp() Scenario {
	paired := "Two members run at the same time; the baseline has no backup. Values are incompressible."
	return Scenario{ID: "backup", Long: true, RusdOnly: true, NeedsMinIO: true, Workloads: []Workload{
		{ID: "backup-put-64", Title: "continuous backup: put 256 B, 64 clients" + atRate(3000, 64), Note: paired, Run: func(r *Round) (report.Sample, error) {
			return r.backupCost(puts(64, 0, 3000))
		}},
		{ID: "backup-put-polite", Title: "continuous backup: put 256 B, 1 client" + atRate(200, 1), Note: paired, Run: func(r *Round) (report.Sample, error) {
			return r.backupCost(puts(1, 0, 200))
		}},
		{ID: "backup-loss", Title: "continuous backup: acknowledged writes lost with the member and its disk",
			Note: "The worst of three kills, late in the interval between two uploads.", Run: backupLoss},
		{ID: "backup-base", Title: "continuous backup: upload and verification of a base of 1 GB (500k keys of 50 + 2,000 B)",
			Note: "From a restart. The baseline is a restart without backup, until the member is idle.", Run: backupBase},
		{ID: "backup-restore", Title: "same store and 100k changes: restore, until the first linearizable get", Needs: "backup-base",
			Note: "The baseline is `etcdutl snapshot restore` of the same state from a local file, and etcd's start.", Run: backupRestore},
		{ID: "backup-idle", Title: "continuous backup: 3 idle members", Run: backupIdle},
	}}
}

// state returns the store's revision and its number of keys.
func (r *Round) state() (revision, keys int64, err error) {
	client, err := r.Client()
	if err != nil {
		return 0, 0, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(r.ctx, load.CallTimeout)
	defer cancel()
	response, err := client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return 0, 0, err
	}
	return response.Header.Revision, response.Count, nil
}

// backupCost runs the same load on a member with backup and on one without.
func (r *Round) backupCost(l smallLoad) (report.Sample, error) {
	defer r.cleanUp()
	on, _, err := r.uploading(1)
	if err != nil {
		return nil, err
	}
	off, err := r.beside(r.server, 1)
	if err != nil {
		return nil, err
	}
	if err := off.start(); err != nil {
		return nil, err
	}
	var samples [2]report.Sample
	if _, err := together([]*Round{on, off}, func(member *Round) (err error) {
		samples[member.position], err = l.cost(member, backupCostSecs, segmentInterval)
		return err
	}); err != nil {
		return nil, err
	}
	sample := samples[0]
	for _, metric := range []string{"cpu_ms", "p99_ms", "peak_mib"} {
		sample["plain_"+metric] = samples[1][metric]
	}
	sample["extra_mib"] = sample["peak_mib"] - sample["plain_peak_mib"]
	// A backup that has stopped would be cheap.
	return sample, on.waitCurrent()
}

// waitCurrent waits until the bucket has every write.
func (r *Round) waitCurrent() error {
	revision, _, err := r.state()
	if err == nil {
		_, err = r.waitUploaded(revision)
	}
	return err
}

func backupLoss(r *Round) (report.Sample, error) {
	var worst time.Duration
	for _, phase := range []float64{0.9, 0.97, 1.01} {
		lost, err := r.loseMember(time.Duration(phase * float64(segmentInterval)))
		if err != nil {
			return nil, err
		}
		worst = max(worst, lost)
	}
	return report.Sample{"lost_s": worst.Seconds()}, nil
}

// loseMember kills a member under writes this long after an upload, and restores it from the bucket alone. It returns how long before the
// kill the first write that is missing was acknowledged.
func (r *Round) loseMember(afterUpload time.Duration) (time.Duration, error) {
	defer r.cleanUp()
	on, b, err := r.uploading(1)
	if err != nil {
		return 0, err
	}
	client, err := on.Client()
	if err != nil {
		return 0, err
	}
	defer client.Close()
	ctx, stop := context.WithCancel(r.ctx)
	defer stop()
	acked, ended := map[int64]time.Time{}, make(chan time.Time, 1)
	go func() {
		for i := 0; ; i++ {
			response, err := client.Put(ctx, millionName(i), strings.Repeat("v", valueSize))
			if err != nil {
				ended <- time.Now()
				return
			}
			acked[response.Header.Revision] = time.Now()
			time.Sleep(thinkTime)
		}
	}()
	if _, err := on.waitUploaded(2); err != nil {
		return 0, err
	}
	sleep(r.ctx, afterUpload)
	killed := time.Now()
	on.cluster.Remove()
	stop()
	if (<-ended).Before(killed) {
		return 0, errors.New("a put failed before the kill")
	}
	back, _, err := r.restored(b)
	if err != nil {
		return 0, err
	}
	revision, keys, err := back.state()
	if err != nil {
		return 0, err
	}
	if keys != revision-1 {
		return 0, fmt.Errorf("%d keys were restored at revision %d", keys, revision)
	}
	if first, isLost := acked[revision+1]; isLost {
		return killed.Sub(first), nil
	}
	return 0, nil
}

// backupBase leaves its member running, with its bucket, for backupRestore.
func backupBase(r *Round) (report.Sample, error) {
	member, err := r.beside(r.server, 1)
	if err != nil {
		return nil, err
	}
	if r.bucket, err = r.newBucket(); err != nil {
		return nil, err
	}
	r.cluster = member.cluster
	if err := r.start(); err != nil {
		return nil, err
	}
	keys := r.N(backupKeys, 10) / 10 * 10
	if err := r.putMany(keys, 10, 32, itself, millionName, backupValue); err != nil {
		return nil, err
	}
	restart := func(wait func() error) (peakMiB, seconds float64, err error) {
		if err := r.cluster.Stop(r.ctx); err != nil {
			return 0, 0, err
		}
		if err := r.start(); err != nil {
			return 0, 0, err
		}
		begin := time.Now()
		if err := wait(); err != nil {
			return 0, 0, err
		}
		usage, err := r.cluster.Usage()
		return mib(usage.PeakBytes), time.Since(begin).Seconds(), err
	}
	plain, _, err := restart(func() error { return r.settle(2 * time.Second) })
	if err != nil {
		return nil, err
	}
	r.cluster.AddFlags(r.bucket.flags())
	peak, seconds, err := restart(r.waitVerified)
	return report.Sample{"time_s": seconds, "peak_mib": peak, "plain_peak_mib": plain, "extra_mib": peak - plain}, err
}

func backupRestore(r *Round) (report.Sample, error) {
	defer r.cleanUp()
	spread := func(i int) int { return i * (backupKeys / backupChanges) }
	if err := r.putMany(r.N(backupChanges, 64), 1, 64, spread, millionName, backupValue); err != nil {
		return nil, err
	}
	revision, keys, err := r.state()
	if err != nil {
		return nil, err
	}
	if _, err := r.waitUploaded(revision); err != nil {
		return nil, err
	}
	r.cluster.Remove()
	timed := func(restore func() (*Round, float64, error)) (seconds, peakMiB float64, err error) {
		syscall.Sync() // earlier writes must not slow this down
		begin := time.Now()
		back, peak, err := restore()
		if err != nil {
			return 0, 0, err
		}
		seconds = time.Since(begin).Seconds()
		defer back.cluster.Remove()
		gotRevision, gotKeys, err := back.state()
		if err == nil && (gotRevision != revision || gotKeys != keys) {
			err = fmt.Errorf("%s has %d keys at revision %d instead of %d at %d", back.server.Name, gotKeys, gotRevision, keys, revision)
		}
		return seconds, max(peak, back.boot["peak_mib"]), err
	}
	sample := report.Sample{}
	sample["time_s"], sample["peak_mib"], err = timed(func() (*Round, float64, error) { return r.restored(r.bucket) })
	etcd := r.env.Servers[0]
	if err != nil || etcd.Name != "etcd" {
		return sample, err
	}
	defer os.Remove(r.snapshot())
	if _, err := r.bucket.restore(r, "--output="+r.snapshot()); err != nil {
		return nil, err
	}
	sample["plain_time_s"], sample["plain_peak_mib"], err = timed(func() (*Round, float64, error) { return r.restoredFromFile(etcd) })
	return sample, err
}

// restoredFromFile returns a running etcd with the state of r's snapshot, and etcdutl's peak memory in MiB.
func (r *Round) restoredFromFile(etcd proc.Server) (*Round, float64, error) {
	to, err := r.beside(etcd, 1)
	if err != nil {
		return nil, 0, err
	}
	peak, err := r.restoreInto(to.cluster.Members[0], r.env.Etcdutl)
	if err != nil {
		return nil, 0, err
	}
	return to, peak, to.start()
}

func backupIdle(r *Round) (report.Sample, error) {
	r.cleanUp() // of backupBase, if it ran alone
	defer r.cleanUp()
	on, _, err := r.uploading(3)
	if err != nil {
		return nil, err
	}
	// The leader applies retention after the first verification, which is not part of being idle.
	var counts [2]float64
	for i, wait := range []time.Duration{segmentInterval, r.scaled(idleWindow)} {
		sleep(r.ctx, wait)
		for _, m := range on.cluster.Members {
			values, err := metricsOf(m)
			if err != nil {
				return nil, err
			}
			counts[i] += values["rusd_backup_requests_total"]
		}
	}
	return report.Sample{"store_requests": (counts[1] - counts[0]) / r.scaled(idleWindow).Minutes()}, nil
}
