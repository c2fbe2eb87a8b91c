// Package proc runs servers as real processes, and reads from /proc how much CPU, memory and disk they use.
package proc

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Usage is what a process has used since its start, or several processes together.
type Usage struct {
	CPU          time.Duration // utime + stime of all its threads, including those that have ended
	WrittenBytes int64         // write_bytes: the bytes that it caused to be written to the disk
	PeakBytes    int64         // VmHWM since the start or the last ResetPeak
	ResidentByte int64         // VmRSS now
	ReadBytes    int64         // the larger of rchar and read_bytes; cached pages of a mapped file are in neither
}

// Add returns the sum, for the members of a cluster.
func (u Usage) Add(o Usage) Usage {
	return Usage{u.CPU + o.CPU, u.WrittenBytes + o.WrittenBytes, u.PeakBytes + o.PeakBytes, u.ResidentByte + o.ResidentByte, u.ReadBytes + o.ReadBytes}
}

// ReadUsage reads /proc/PID/{status,io} and the process's CPU clock.
func ReadUsage(pid int) (Usage, error) {
	var u Usage
	dir := fmt.Sprintf("/proc/%d/", pid)
	// This is the clock of clock_getcpuclockid(3). The ticks of 10 ms in /proc/PID/stat are too coarse for short operations.
	var cpu unix.Timespec
	if err := unix.ClockGettime(^int32(pid)<<3|2, &cpu); err != nil {
		return u, fmt.Errorf("proc: CPU clock of process %d: %w", pid, err)
	}
	u.CPU = time.Duration(cpu.Nano())
	status, err := os.ReadFile(dir + "status")
	if err != nil {
		return u, err
	}
	u.PeakBytes = 1024 * fieldOf(status, "VmHWM:")
	u.ResidentByte = 1024 * fieldOf(status, "VmRSS:")
	io, err := os.ReadFile(dir + "io")
	if err != nil {
		return u, err
	}
	u.WrittenBytes = fieldOf(io, "write_bytes:")
	u.ReadBytes = max(fieldOf(io, "rchar:"), fieldOf(io, "read_bytes:"))
	return u, nil
}

// ResetPeak sets VmHWM to the current resident memory.
func ResetPeak(pid int) error {
	return os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0)
}

// fieldOf finds "NAME  123 kB" and returns 123, or 0.
func fieldOf(text []byte, name string) int64 {
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, name); ok {
			fields := strings.Fields(rest)
			if len(fields) == 0 {
				return 0
			}
			n, _ := strconv.ParseInt(fields[0], 10, 64)
			return n
		}
	}
	return 0
}
