package workerport

// The test program also plays the servers, their children, and a host that gets killed. Its first argument selects the role.

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") {
		time.AfterFunc(2*testkit.Patience, func() { os.Exit(1) }) // a failed test must leave no process for long
		map[string]func([]string){"server": runServer, "escape": runEscape, "sleep": runSleep, "host": runHost}[os.Args[1]](os.Args[2:])
		syscall.Exit(0)
	}
	testkit.SetParallel(4)
	os.Exit(m.Run())
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// greeting is the first line that a server sends on each connection.
type greeting struct {
	PID, Supervisor int
	Children        []int
	Args, Env       []string
	Dir             string
	// Files contains the targets of the descriptors that the server has inherited.
	Files          []string
	IgnoredSignals string
}

// runServer greets each connection, and then echoes its bytes. It exits after the byte "!". The options are:
//
//	stubborn   ignore SIGTERM
//	children   start one child in the group, and another child outside the session, whose parent ends
//	flood      write 64 MiB before listening
//	gate       create the file "waiting", and listen only when the file "open" exists
//	fragile    exit before listening if the file "broken" exists
//	input      exit at the end of standard input
//	chatty     write to standard output without end
//	hidden     hide the descriptors from all users but root, as a program with capabilities does
//	zombie     leave a child uncollected, whose descriptors are hidden too
//	reuse      set SO_REUSEPORT
//	at=HOST    listen at this address, instead of 127.0.0.1
//	number=N   listen at this number, instead of PORT
//	stray      listen at the number in the file "number", as a server does that has skipped a busy one
//	reloading  like nodemon, stay without a listener after the byte "!", until the file "open" exists
func runServer(options []string) {
	hello := greeting{PID: os.Getpid(), Supervisor: os.Getppid(), Args: os.Args[1:], Env: os.Environ()}
	hello.Dir, _ = os.Getwd()
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	for _, descriptor := range descriptors {
		if target, err := os.Readlink(descriptor); err == nil {
			hello.Files = append(hello.Files, target)
		}
	}
	status, _ := os.ReadFile("/proc/self/status")
	_, rest, _ := strings.Cut(string(status), "SigIgn:")
	_, _ = fmt.Sscan(rest, &hello.IgnoredSignals)

	if slices.Contains(options, "stubborn") {
		signal.Ignore(syscall.SIGTERM)
	}
	if slices.Contains(options, "children") {
		hello.Children = []int{startChild("sleep", false), startChild("escape", true)}
	}
	if slices.Contains(options, "flood") {
		for range 1024 {
			fmt.Print(strings.Repeat("\xffflood \n", 8<<10))
		}
	}
	fmt.Fprintln(os.Stderr, "the last words")
	if slices.Contains(options, "fragile") && exists("broken") {
		os.Exit(3)
	}
	if slices.Contains(options, "gate") {
		check(os.WriteFile("pid", fmt.Append(nil, os.Getpid()), 0o600))
		check(os.Rename("pid", "waiting"))
		for !exists("open") {
			time.Sleep(5 * time.Millisecond)
		}
	}
	if slices.Contains(options, "input") {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin)
			os.Exit(0)
		}()
	}
	if slices.Contains(options, "chatty") {
		go func() {
			for line := 0; ; line++ {
				fmt.Printf("line %d %s\n", line, strings.Repeat("é", 500))
			}
		}()
	}
	if slices.Contains(options, "hidden") {
		check(unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0))
	}
	if slices.Contains(options, "zombie") {
		child := exec.Command("true")
		check(child.Start())
		for isRunning(child.Process.Pid) {
			time.Sleep(time.Millisecond)
		}
	}
	host, number := "127.0.0.1", os.Getenv("PORT")
	if slices.Contains(options, "stray") {
		text, err := os.ReadFile("number")
		check(err)
		number = string(text)
	}
	for _, option := range options {
		if other, ok := strings.CutPrefix(option, "at="); ok {
			host = other
		}
		if other, ok := strings.CutPrefix(option, "number="); ok {
			number = other
		}
	}
	for {
		listener, err := listenAt("tcp", net.JoinHostPort(host, number), slices.Contains(options, "reuse"))
		check(err)
		serve(listener, hello, func() {
			if !slices.Contains(options, "reloading") {
				os.Exit(7)
			}
			fmt.Println("app crashed")
			_ = listener.Close()
		})
		for !exists("open") {
			time.Sleep(5 * time.Millisecond)
		}
	}
}

func listenAt(network, address string, reusesPort bool) (net.Listener, error) {
	var config net.ListenConfig
	if reusesPort {
		config.Control = func(_, _ string, socket syscall.RawConn) error {
			return socket.Control(func(descriptor uintptr) {
				check(unix.SetsockoptInt(int(descriptor), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
			})
		}
	}
	return config.Listen(context.Background(), network, address)
}

func serve(listener net.Listener, hello greeting, crash func()) {
	for {
		c, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer func() { _ = c.Close() }()
			_ = json.NewEncoder(c).Encode(hello)
			for b := make([]byte, 1); ; _, _ = c.Write(b) {
				if _, err := c.Read(b); err != nil {
					return
				}
				if b[0] == '!' {
					crash()
					return
				}
			}
		}()
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// startChild starts a role, and returns the process ID that it prints.
func startChild(role string, leavesSession bool) (pid int) {
	cmd := exec.Command("/proc/self/exe", role)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: leavesSession}
	out, err := cmd.StdoutPipe()
	check(err)
	check(cmd.Start())
	_, err = fmt.Fscan(out, &pid)
	check(err)
	return pid
}

func runEscape([]string) { fmt.Println(startChild("sleep", true)) }

// runSleep notes each SIGTERM in a file, and ends only when the file "leave" exists afterwards.
func runSleep([]string) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)
	fmt.Println(os.Getpid())
	<-signals
	check(os.WriteFile(fmt.Sprint("term-", os.Getpid()), nil, 0o600))
	for !exists("leave") {
		time.Sleep(5 * time.Millisecond)
	}
}

// runHost is a worker with a locked folder, which ignores signals as a companion does. After a line of input, it starts the program
// in args, and prints the port's number.
func runHost(args []string) {
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
	lock, err := os.Create("lock")
	check(err)
	check(syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))
	inst, err := NewHost(slog.Default()).Open(Spec{Ports: []PortSpec{{Name: "web"}}, Lock: lock})
	check(err)
	check(lock.Close())
	_, _ = fmt.Scanln()
	check(inst.Start(context.Background(), "web", Command{Args: args}))
	fmt.Println(inst.Number("web"))
	_, _ = io.Copy(io.Discard, os.Stdin)
}
