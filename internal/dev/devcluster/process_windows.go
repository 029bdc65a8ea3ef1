package devcluster

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

// The signals that freeze and thaw a process. Windows has no such signals, so these are the numbers of Linux.
const (
	freezeSignal = syscall.Signal(19)
	thawSignal   = syscall.Signal(18)
)

// childAttributes puts a child into a process group of its own, so that Ctrl-C reaches it through its parent only.
func childAttributes(bool) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: windows.CREATE_NEW_PROCESS_GROUP}
}

// commandLine returns the arguments of a process, with a zero byte after each, and whether the process exists.
func commandLine(pid int) (args string, known, exists bool) {
	process, err := windows.OpenProcess(windows.PROCESS_QUERY_LIMITED_INFORMATION, false, uint32(pid))
	if err != nil {
		return "", false, errors.Is(err, windows.ERROR_ACCESS_DENIED)
	}
	defer func() { _ = windows.CloseHandle(process) }()
	const stillActive = 259
	var code uint32
	if err := windows.GetExitCodeProcess(process, &code); err != nil || code != stillActive {
		return "", false, false
	}
	const longest = 1 << 16
	var buffer [longest / 8]uint64 // aligned for the structure at its beginning
	if err := windows.NtQueryInformationProcess(process, windows.ProcessCommandLineInformation, unsafe.Pointer(&buffer), longest, nil); err != nil {
		return "", false, true
	}
	words, err := windows.DecomposeCommandLine((*windows.NTUnicodeString)(unsafe.Pointer(&buffer)).String())
	if err != nil {
		return "", false, true
	}
	return strings.Join(words, "\x00") + "\x00", true, true
}

// sendSignal ends, freezes or continues a process, depending on the signal. Windows has no signals, so it uses other
// functions. It returns no error if the process has already ended.
func sendSignal(pid int, s syscall.Signal) error {
	switch s {
	case syscall.SIGTERM:
		// Go programs receive Ctrl-Break as os.Interrupt. Only processes of this console can get it.
		if windows.GenerateConsoleCtrlEvent(windows.CTRL_BREAK_EVENT, uint32(pid)) == nil {
			return nil
		}
		return terminate(pid)
	case syscall.SIGKILL:
		return terminate(pid)
	case freezeSignal:
		return callWithProcess("NtSuspendProcess", pid)
	case thawSignal:
		return callWithProcess("NtResumeProcess", pid)
	}
	return fmt.Errorf("signal %v is not supported on Windows", s)
}

// signalGroup is the same as sendSignal, because Windows can't signal a process group.
func signalGroup(pid int, s syscall.Signal) error { return sendSignal(pid, s) }

func terminate(pid int) error {
	process, err := windows.OpenProcess(windows.PROCESS_TERMINATE, false, uint32(pid))
	if errors.Is(err, windows.ERROR_INVALID_PARAMETER) { // there is no such process
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = windows.CloseHandle(process) }()
	return windows.TerminateProcess(process, 1)
}

// callWithProcess calls a function of ntdll.dll that has a process as its only argument.
func callWithProcess(function string, pid int) error {
	process, err := windows.OpenProcess(windows.PROCESS_SUSPEND_RESUME, false, uint32(pid))
	if errors.Is(err, windows.ERROR_INVALID_PARAMETER) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = windows.CloseHandle(process) }()
	if status, _, _ := windows.NewLazySystemDLL("ntdll.dll").NewProc(function).Call(uintptr(process)); status != 0 {
		return windows.NTStatus(status)
	}
	return nil
}
