package proc

import (
	"context"
	"fmt"
	"os"
	"time"
)

// The kernel keeps no peak of anonymous memory or disk usage, so both are sampled.
const (
	memorySampleInterval = 10 * time.Millisecond
	diskSampleInterval   = 100 * time.Millisecond
)

// Peaks are the highest samples of a period.
type Peaks struct {
	AnonBytes int64 // RssAnon of the largest member. Unlike RSS it excludes mapped files, which the kernel can evict.
	DiskBytes int64 // of all members
}

// SamplePeaks samples until the returned function is called. Members may start and stop meanwhile.
func (c *Cluster) SamplePeaks() (stop func() Peaks) {
	var peaks Peaks
	memory := func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, p := range c.launched {
			if !p.Gone() {
				status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid())) // it may just have exited
				peaks.AnonBytes = max(peaks.AnonBytes, 1024*fieldOf(status, "RssAnon:"))
			}
		}
	}
	disk := func() {
		bytes, _ := c.DiskBytes() // a partial sum is no peak
		peaks.DiskBytes = max(peaks.DiskBytes, bytes)
	}
	quit, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		memoryDue, diskDue := time.Tick(memorySampleInterval), time.Tick(diskSampleInterval)
		for {
			select {
			case <-memoryDue:
				memory()
			case <-diskDue:
				disk()
			case <-quit:
				return
			}
		}
	}()
	return func() Peaks {
		close(quit)
		<-done
		memory()
		disk()
		return peaks
	}
}

// WaitIdle waits until the members have finished their background work: for the time `calm`, each used less than a twentieth of a core,
// and the size of their directories changed by at most 1 %.
func (c *Cluster) WaitIdle(ctx context.Context, calm time.Duration) error {
	var since time.Time
	var cpuThen time.Duration
	var diskThen int64
	for {
		usage, err := c.Usage()
		if err != nil {
			return err
		}
		disk, err := c.DiskBytes()
		if err != nil {
			return err
		}
		busy := usage.CPU-cpuThen > max(calm, time.Second)/20*time.Duration(len(c.Members))
		if since.IsZero() || busy || disk < diskThen*99/100 || disk > diskThen*101/100 {
			since, cpuThen, diskThen = time.Now(), usage.CPU, disk
		} else if time.Since(since) >= calm {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("proc: %s does not become idle: %w", c.Server.Name, ctx.Err())
		case <-time.After(diskSampleInterval):
		}
	}
}
