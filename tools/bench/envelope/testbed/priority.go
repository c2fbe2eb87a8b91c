package testbed

import (
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
)

// forwardingNice is the nice value of this process. On a busy machine, every wait for a CPU would add to the delay of links and syncs.
const forwardingNice = -20

// raisePriority gives all threads, and so those that they create, forwardingNice. It returns the nice value from before, at which programs
// run. If the change is not permitted, the testbed still works, only less precisely.
var raisePriority = sync.OnceValue(func() (before int) {
	if priority, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err == nil {
		before = 20 - priority // the system call avoids negative results
	}
	threads, _ := os.ReadDir("/proc/self/task")
	for _, thread := range threads {
		if id, err := strconv.Atoi(thread.Name()); err == nil {
			_ = unix.Setpriority(unix.PRIO_PROCESS, id, forwardingNice)
		}
	}
	return before
})
