package proc

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// ThreadTimes is the CPU time that the threads of a process have used, added up by their names.
type ThreadTimes map[string]time.Duration

// ReadThreadTimes reads /proc/PID/task/*/{comm,schedstat}. Threads that end meanwhile are left out.
func ReadThreadTimes(pid int) ThreadTimes {
	times := ThreadTimes{}
	tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
	for _, task := range tasks {
		name, _ := os.ReadFile(task + "/comm")
		stat, _ := os.ReadFile(task + "/schedstat")
		first, _, _ := strings.Cut(string(stat), " ")
		if nanos, err := strconv.ParseInt(first, 10, 64); err == nil {
			times[strings.TrimSpace(string(name))] += time.Duration(nanos)
		}
	}
	return times
}

// Busiest returns the most time that the threads of one name have used since `before`, without those named `but`.
func (t ThreadTimes) Busiest(before ThreadTimes, but string) time.Duration {
	var most time.Duration
	for name, now := range t {
		if name != but {
			most = max(most, now-before[name])
		}
	}
	return most
}
