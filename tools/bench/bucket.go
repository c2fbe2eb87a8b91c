package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"rusd/tools/bench/load"
	"rusd/tools/bench/proc"
)

const (
	metricPollInterval = 50 * time.Millisecond
)

// bucket is the target of an encrypted continuous backup.
type bucket struct {
	*proc.MinIO
	keyFile string
}

// newBucket starts a MinIO that lives until the end of the round.
func (r *Round) newBucket() (*bucket, error) {
	minio, err := proc.StartMinIO(r.ctx, r.env.MinIO, r.env.Dir)
	if err != nil {
		return nil, err
	}
	r.cleanups = append(r.cleanups, minio.Remove)
	b := &bucket{minio, filepath.Join(minio.Dir, "key")}
	key, err := exec.CommandContext(r.ctx, r.server.Bin, "backup", "key").Output()
	if err != nil {
		return nil, fmt.Errorf("rusd backup key: %w", err)
	}
	return b, os.WriteFile(b.keyFile, key, 0o600)
}

// flags returns the flags of a member that uploads here.
func (b *bucket) flags() []string {
	return []string{"--rusd-backup-to=" + b.URL, "--rusd-backup-key-file=" + b.keyFile, "--rusd-backup-credentials-file=" + b.CredentialsFile}
}

// restore runs `rusd restore` on the latest state, and returns its peak memory in MiB.
func (b *bucket) restore(r *Round, flags ...string) (float64, error) {
	ctx, cancel := context.WithTimeout(r.ctx, snapshotTimeout)
	defer cancel()
	own := []string{"restore", b.URL, "--backup-key-file=" + b.keyFile, "--backup-credentials-file=" + b.CredentialsFile, "--bump-revision=0"}
	cmd := exec.CommandContext(ctx, r.server.Bin, slices.Concat(own, flags)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("rusd restore: %w: %s", err, out)
	}
	return float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024, nil
}

// beside returns a round with a cluster of its own, which is not started yet and lives until the end of r.
func (r *Round) beside(server proc.Server, members int, flags ...string) (*Round, error) {
	cluster, err := proc.NewCluster(server, r.env.Dir, members, append(flags, largeQuota))
	if err != nil {
		return nil, err
	}
	r.cleanups = append(r.cleanups, cluster.Remove)
	return &Round{ctx: r.ctx, env: r.env, server: server, cluster: cluster, turn: r.turn}, nil
}

// uploading starts a cluster with a new bucket, and waits until its first base is verified.
func (r *Round) uploading(members int) (*Round, *bucket, error) {
	b, err := r.newBucket()
	if err != nil {
		return nil, nil, err
	}
	on, err := r.beside(r.server, members, b.flags()...)
	if err != nil {
		return nil, nil, err
	}
	if err := on.start(); err != nil {
		return nil, nil, err
	}
	return on, b, on.waitVerified()
}

// restored returns a running member with the latest state of the bucket, and the restore's peak memory in MiB.
func (r *Round) restored(b *bucket) (*Round, float64, error) {
	to, err := r.beside(r.server, 1)
	if err != nil {
		return nil, 0, err
	}
	peak, err := b.restore(r, append([]string{"--other-members"}, to.cluster.Members[0].Args()...)...)
	if err != nil {
		return nil, 0, err
	}
	return to, peak, to.start()
}

func (r *Round) waitVerified() error {
	_, err := r.waitMetric("rusd_backup_verification_age_seconds", func(float64) bool { return true })
	return err
}

// waitUploaded waits until the bucket has a revision, and returns the newest one there.
func (r *Round) waitUploaded(revision int64) (int64, error) {
	uploaded, err := r.waitMetric("rusd_backup_uploaded_revision", func(v float64) bool { return int64(v) >= revision })
	return int64(uploaded), err
}

// waitMetric waits until the first member has a metric with an acceptable value.
func (r *Round) waitMetric(name string, accepts func(float64) bool) (float64, error) {
	ctx, cancel := context.WithTimeout(r.ctx, snapshotTimeout)
	defer cancel()
	m := r.cluster.Members[0]
	for ctx.Err() == nil {
		values, err := metricsOf(m)
		if err != nil {
			return 0, err
		}
		if v, ok := values[name]; ok && accepts(v) {
			return v, nil
		}
		if values["rusd_backup_verification_failing"] > 0 {
			break
		}
		sleep(ctx, metricPollInterval)
	}
	return 0, fmt.Errorf("%s did not get its value; the member's log ends:\n%s", name, m.Proc.LogTail())
}

// metricsOf returns a member's metrics, each summed over its labels.
func metricsOf(m *proc.Member) (map[string]float64, error) {
	response, err := (&http.Client{Timeout: load.CallTimeout}).Get(m.ClientURL + "/metrics")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	values := map[string]float64{}
	for line := range strings.Lines(string(page)) {
		name, text, _ := strings.Cut(strings.TrimSpace(line), " ")
		if v, err := strconv.ParseFloat(text, 64); err == nil {
			name, _, _ = strings.Cut(name, "{")
			values[name] += v
		}
	}
	return values, err
}
