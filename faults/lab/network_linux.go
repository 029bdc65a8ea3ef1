package lab

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

// ethernet is a network of namespaces. Each host has a TAP device as its only interface, and this process forwards the
// frames between them. So partitions, loss and delay need no kernel module except tun. Many kernels don't have netem.
type ethernet struct {
	links *linkFaults

	mu    sync.Mutex
	ports []*hostInterface // the port at index i belongs to the host with the number i+1
}

// hostInterface is the TAP device of a host. The lab reads the frames that the host sends from its file, and writes the
// frames for the host to it.
type hostInterface struct {
	host string
	file *os.File
}

const (
	subnet       = "10.213.77."
	hostMTU      = 8000
	tapFlags     = 0x1002 // IFF_TAP, IFF_NO_PI
	tunSetIf     = 0x400454ca
	maxFrameSize = hostMTU + 64
)

// namespacesError returns the reason why this process can't create network namespaces, or nil.
func namespacesError() error {
	if os.Geteuid() != 0 {
		return errors.New("it needs root")
	}
	f, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("it needs /dev/net/tun: %w", err)
	}
	_ = f.Close()
	if _, err := exec.LookPath("ip"); err != nil {
		return errors.New("it needs the program ip (Debian: iproute2)")
	}
	return nil
}

// namespaceAttr returns the attributes of the child process that runs the lab in its own namespaces. When this child
// ends or is killed, Linux also ends its processes, and removes its mounts and network devices.
func namespaceAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
}

// mountFileSystems mounts the file systems that a process in new namespaces needs.
func mountFileSystems() error {
	for _, m := range []struct {
		source, target, kind string
		flags                uintptr
	}{
		{"", "/", "", syscall.MS_REC | syscall.MS_PRIVATE},
		{"proc", "/proc", "proc", 0},
		{"tmpfs", "/run", "tmpfs", 0}, // the program ip stores the names of namespaces there
	} {
		if err := syscall.Mount(m.source, m.target, m.kind, m.flags, ""); err != nil {
			return fmt.Errorf("mount %s: %w", m.target, err)
		}
	}
	return nil
}

// mountSmallDisk mounts a file system in memory at dir. Its size is mib MiB.
func mountSmallDisk(dir string, mib int) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("small disk: %w", err)
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=0700,size="+strconv.Itoa(mib)+"m"); err != nil {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	return nil
}

// newEthernet returns a network that contains this process as its first host.
func newEthernet(w *linkFaults) (network, error) {
	e := &ethernet{links: w}
	if err := runIPCommand("link", "set", "lo", "up"); err != nil {
		return nil, err
	}
	if _, err := e.attachHost("lab", ""); err != nil {
		return nil, err
	}
	return e, nil
}

func (e *ethernet) join(host string) (string, error) {
	if err := runIPCommand("netns", "add", host); err != nil {
		return "", err
	}
	return e.attachHost(host, host)
}

// attachHost adds a host, and creates the interface in its network namespace, space. If space is empty, the host is in
// the namespace of this process. It returns the IP address of the host.
func (e *ethernet) attachHost(host, space string) (string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	number := len(e.ports) + 1
	name := "tap" + strconv.Itoa(number)
	file, err := openTAP(name)
	if err != nil {
		return "", err
	}
	addr := subnet + strconv.Itoa(number)
	in := func(words ...string) []string {
		if space == "" {
			return words
		}
		return append([]string{"-n", space}, words...)
	}
	steps := [][]string{
		in("link", "set", "lo", "up"),
		in("link", "set", name, "address", hardwareAddr(number), "mtu", strconv.Itoa(hostMTU)),
		in("addr", "add", addr+"/24", "dev", name),
		in("link", "set", name, "up"),
	}
	if space != "" {
		steps = append([][]string{{"link", "set", name, "netns", space}}, steps...)
	}
	for _, words := range steps {
		if err := runIPCommand(words...); err != nil {
			return "", errors.Join(err, file.Close())
		}
	}
	p := &hostInterface{host, file}
	e.ports = append(e.ports, p)
	go e.forwardFrames(p)
	return addr, nil
}

// openTAP creates a TAP device. The device disappears when the file is closed.
func openTAP(name string) (*os.File, error) {
	fd, err := syscall.Open("/dev/net/tun", syscall.O_RDWR|syscall.O_CLOEXEC|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	var request [40]byte
	copy(request[:15], name)
	binary.NativeEndian.PutUint16(request[16:], tapFlags)
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), tunSetIf, uintptr(unsafe.Pointer(&request[0]))) //nolint:gosec // this call needs a pointer
	if errno != 0 {
		_ = syscall.Close(fd)
		return nil, fmt.Errorf("make the device %s: %w", name, errno)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// forwardFrames forwards the frames that a host sends, until the file of its TAP device is closed.
func (e *ethernet) forwardFrames(p *hostInterface) {
	buf := make([]byte, maxFrameSize)
	for {
		n, err := p.file.Read(buf)
		if err != nil {
			if errors.Is(err, os.ErrClosed) {
				return
			}
			time.Sleep(time.Millisecond) // the interface is not ready yet
			continue
		}
		if n < 14 {
			continue
		}
		e.deliverFrame(p, buf[:n])
	}
}

// deliverFrame sends a frame to its destination, or to all other hosts if it is a broadcast.
func (e *ethernet) deliverFrame(from *hostInterface, frame []byte) {
	e.mu.Lock()
	ports := e.ports
	e.mu.Unlock()
	if frame[0]&1 == 0 { // the frame is for one host; the last two bytes of its address are the host's number
		number := int(frame[4])<<8 | int(frame[5])
		if number < 1 || number > len(ports) {
			return
		}
		ports = ports[number-1 : number]
	}
	for _, to := range ports {
		if to == from {
			continue
		}
		pass, delay := e.links.routePacket(from.host, to.host)
		switch {
		case !pass:
		case delay > 0:
			late := append([]byte(nil), frame...)
			time.AfterFunc(delay, func() { _, _ = to.file.Write(late) })
		default:
			_, _ = to.file.Write(frame) // fails if the interface is not ready, like in a real network
		}
	}
}

func (e *ethernet) command(host string, args []string) []string {
	return append([]string{"ip", "netns", "exec", host}, args...)
}

func (*ethernet) labAddr() string { return subnet + "1" }

func (e *ethernet) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, p := range e.ports {
		_ = p.file.Close()
	}
}

func runIPCommand(words ...string) error {
	out, err := exec.Command("ip", words...).CombinedOutput() //nolint:noctx // the program ip ends at once
	if err != nil {
		return fmt.Errorf("ip %v: %w: %s", words, err, out)
	}
	return nil
}

// fillDisk fills the file system that contains dir. The returned function frees the space.
func fillDisk(dir string) (empty func(), err error) {
	file := filepath.Join(dir, "ballast")
	f, err := os.Create(file)
	if err != nil {
		return nil, fmt.Errorf("fill the disk: %w", err)
	}
	chunk := make([]byte, 64<<10)
	for size := len(chunk); size > 0; {
		if _, err := f.Write(chunk[:size]); err != nil {
			size /= 2
		}
	}
	_ = f.Close()
	return func() { _ = os.Remove(file) }, nil
}
