package testbed

import (
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// syncCalls are the system calls that wait for the disk to make writes durable. A file opened with O_SYNC or O_DSYNC would bypass them.
// sync_file_range is not among them: it flushes neither metadata nor the disk's cache, so an fdatasync must follow it.
var syncCalls = []uint32{unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNCFS, unix.SYS_SYNC, unix.SYS_MSYNC}

// notification is the kernel's struct seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte
}

// response is the kernel's struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// DelaySyncs delays the syncCalls of the calling thread and of all programs that it starts. It uses seccomp user notification: the kernel
// suspends such a call until this process lets it continue. Other calls run at full speed. delay is asked once for each sync.
func DelaySyncs(delay func() time.Duration) error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil { // without it only root may install a filter
		return err
	}
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // loads the number of the call
	for i, call := range syncCalls {
		filter = append(filter, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jt: uint8(len(syncCalls) - i)})
	}
	filter = append(filter,
		unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Like a real fsync, the wait ends early only for a fatal signal. Otherwise each of Go's preemption signals would restart the delay.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("installing a seccomp filter (needs Linux 5.19): %w", errno)
	}
	go resumeSyncs(listener, delay)
	return nil
}

// resumeSyncs lets each suspended call continue after the delay, until the last user of the filter has exited. Concurrent calls wait
// concurrently.
func resumeSyncs(listener uintptr, delay func() time.Duration) {
	defer unix.Close(int(listener))
	type suspended struct {
		id  uint64
		due time.Time
	}
	var queue []suspended // at most one entry for each thread of the programs, in the order of arrival
	for {
		for ; len(queue) > 0 && !time.Now().Before(queue[0].due); queue = queue[1:] {
			resume := response{id: queue[0].id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			for errno := unix.EINTR; errno == unix.EINTR; { // any other error means that the caller was killed
				_, _, errno = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&resume)))
			}
		}
		timeoutMs := -1
		if len(queue) > 0 {
			timeoutMs = max(0, int(time.Until(queue[0].due).Milliseconds())+1)
		}
		polled := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		_, _ = unix.Poll(polled, timeoutMs) // after a signal no event is set
		switch {
		case polled[0].Revents&unix.POLLIN != 0:
			var call notification
			if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call))); errno == 0 {
				queue = append(queue, suspended{call.id, time.Now().Add(delay())})
			}
		case polled[0].Revents&unix.POLLHUP != 0:
			return
		}
	}
}
