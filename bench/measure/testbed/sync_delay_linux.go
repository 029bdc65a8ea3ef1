package testbed

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// supervisorName is the name under which DelaySyncs starts this program again. The supervisor is a separate process, because
// a goroutine would wait behind the callers, and the delay would grow with their rate.
const supervisorName = "sync-delay-supervisor"

// DelaySyncs makes each sync of this process and of its future children take longer by delay, as on a slower disk. A sync is
// fsync or fdatasync, or, for a file with O_DSYNC, pwritev or a pwrite64 of whole sectors. Concurrent syncs wait concurrently.
// Other writes are not examined, because that alone would make JetStream several times slower.
//
// DelaySyncs needs Linux 5.19, but no privileges. A process can call it only once, and can't undo it.
func DelaySyncs(delay time.Duration) error {
	listener, err := installSyncFilter()
	if err != nil {
		return fmt.Errorf("install the seccomp filter that delays syncs (needs Linux 5.19): %w", err)
	}
	defer func() { _ = listener.Close() }()
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	parent := os.NewFile(uintptr(self), "pidfd")
	defer func() { _ = parent.Close() }()
	supervisor := exec.Cmd{
		Path: "/proc/self/exe", Args: []string{supervisorName, delay.String()},
		Stderr: os.Stderr, ExtraFiles: []*os.File{listener, parent},
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true}, // nodes still sync after Ctrl-C
	}
	return supervisor.Start()
}

// installSyncFilter makes each system call that may be a sync wait for an answer through the returned file.
func installSyncFilter() (listener *os.File, err error) {
	const numberOffset, lengthOffset, sectorSize = 0, 32, 512 // the offsets are in struct seccomp_data
	const load, ifEqual = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ
	filter := []unix.SockFilter{ // Jt and Jf are the numbers of instructions to skip
		{Code: load, K: numberOffset},
		{Code: ifEqual, K: unix.SYS_FSYNC, Jt: 5},
		{Code: ifEqual, K: unix.SYS_FDATASYNC, Jt: 4},
		{Code: ifEqual, K: unix.SYS_PWRITEV, Jt: 3},
		{Code: ifEqual, K: unix.SYS_PWRITE64, Jf: 3},
		{Code: load, K: lengthOffset},
		{Code: unix.BPF_JMP | unix.BPF_JSET, K: sectorSize - 1, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	runtime.LockOSThread() // no_new_privs belongs to the thread
	defer runtime.UnlockOSThread()
	if err = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}
	// Without WAIT_KILLABLE_RECV, each signal would restart the delay.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
		unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program))) //nolint:gosec // no wrapper exists
	if errno != 0 {
		return nil, errno
	}
	return os.NewFile(fd, "seccomp"), nil
}

// init runs the supervisor instead of main, so that any program can call DelaySyncs.
//
//nolint:forbidigo // this is the main function of the supervisor
func init() { //nolint:gochecknoinits // see above
	if len(os.Args) != 2 || os.Args[0] != supervisorName {
		return
	}
	delay, err := time.ParseDuration(os.Args[1])
	if err == nil {
		err = superviseSyncs(delay)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", supervisorName, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// The supervisor inherits these descriptors.
const (
	listenerFD = 3
	parentFD   = 4
)

// superviseSyncs resumes each sync after delay, and other blocked calls at once, until the parent process ends. It sleeps in
// ppoll, because Go's timers can be a millisecond late.
func superviseSyncs(delay time.Duration) error {
	// These settings only make the delay more exact, so their errors are ignored. A short time slice lets this thread
	// preempt busy threads. During init, the goroutine stays on its thread.
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0)
	_ = unix.SchedSetAttr(0, &unix.SchedAttr{Runtime: uint64(100 * time.Microsecond)}, 0)

	type delayedSync struct {
		call blockedCall
		due  time.Time
	}
	var queue []delayedSync
	files := []unix.PollFd{{Fd: listenerFD, Events: unix.POLLIN}, {Fd: parentFD, Events: unix.POLLIN}}
	for files[1].Revents == 0 {
		var timeout *unix.Timespec
		if len(queue) > 0 {
			timeout = new(unix.NsecToTimespec(max(0, time.Until(queue[0].due).Nanoseconds())))
		}
		_, err := unix.Ppoll(files, timeout, nil)
		now := time.Now()
		switch {
		case err != nil:
		case len(queue) > 0 && !queue[0].due.After(now):
			err, queue = queue[0].call.resume(), queue[1:]
		case files[0].Revents&unix.POLLIN != 0:
			var call blockedCall
			if err = listenerIoctl(unix.SECCOMP_IOCTL_NOTIF_RECV, &call); err != nil {
				break
			}
			if call.isSync() {
				queue = append(queue, delayedSync{call, now.Add(delay)})
			} else {
				err = call.resume()
			}
		}
		// ENOENT means that the calling thread was interrupted or killed.
		if err != nil && !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	return nil
}

// blockedCall is the kernel's struct seccomp_notif.
type blockedCall struct {
	id        uint64
	thread, _ uint32
	number, _ uint32
	_         uint64
	args      [6]uint64
}

func (c *blockedCall) isSync() bool {
	if c.number == unix.SYS_FSYNC || c.number == unix.SYS_FDATASYNC {
		return true
	}
	info, _ := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%d", c.thread, c.args[0]))
	_, rest, _ := strings.Cut(string(info), "flags:\t")
	octal, _, _ := strings.Cut(rest, "\n")
	flags, err := strconv.ParseUint(octal, 8, 64)
	return err != nil || flags&unix.O_DSYNC != 0 // O_SYNC includes O_DSYNC; in doubt, no sync may escape
}

func (c *blockedCall) resume() error {
	response := struct { // the kernel's struct seccomp_notif_resp
		id, _    uint64
		_, flags uint32
	}{id: c.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	for {
		if err := listenerIoctl(unix.SECCOMP_IOCTL_NOTIF_SEND, &response); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

func listenerIoctl[T any](request uintptr, argument *T) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listenerFD, request, uintptr(unsafe.Pointer(argument))); errno != 0 { //nolint:gosec // no wrapper exists
		return os.NewSyscallError("ioctl", errno)
	}
	return nil
}
