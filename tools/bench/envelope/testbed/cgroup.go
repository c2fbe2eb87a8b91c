package testbed

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// quotaPeriod is the period of the CPU quota, the same as in Kubernetes and Docker.
const quotaPeriod = 100 * time.Millisecond

// createCgroup creates a cgroup, of version 1 or 2, with a quota of so many cores, and returns its directory.
func createCgroup(cores float64) (string, error) {
	period := quotaPeriod.Microseconds()
	quota := int64(cores * float64(period))
	parent, settings := "/sys/fs/cgroup/cpu", [][2]string{{"cpu.cfs_period_us", fmt.Sprint(period)}, {"cpu.cfs_quota_us", fmt.Sprint(quota)}}
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		parent, settings = "/sys/fs/cgroup", [][2]string{{"cpu.max", fmt.Sprint(quota, period)}}
	}
	dir, err := os.MkdirTemp(parent, "envelope-")
	if err != nil {
		return "", fmt.Errorf("creating a cgroup: %w", err)
	}
	for _, setting := range settings {
		// Without O_CREATE, so that an ordinary directory is not mistaken for a cgroup.
		file, err := os.OpenFile(filepath.Join(dir, setting[0]), os.O_WRONLY, 0)
		if err == nil {
			_, err = file.WriteString(setting[1])
			err = errors.Join(err, file.Close())
		}
		if err != nil {
			return "", errors.Join(fmt.Errorf("setting a CPU quota: %w", err), os.Remove(dir))
		}
	}
	return dir, nil
}

// removeCgroup removes a cgroup, waiting for killed programs to leave it.
func removeCgroup(dir string) error {
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		if err := os.Remove(dir); !errors.Is(err, syscall.EBUSY) || time.Now().After(deadline) {
			return err
		}
	}
}
