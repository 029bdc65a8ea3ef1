package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// testNode is a node that runs as a separate process. Tests can prepare its directory and flags so that it can't start.
type testNode struct {
	*testing.T

	dir  string // data directory
	name string
	args []string
	env  []string // more environment variables
	user uint32   // ID of the user who runs the node, if the test is root; 0 for the user of the test
}

// serverCommand returns the command for a node that is its own cluster and uses free ports.
func (b *testNode) serverCommand(more ...string) *exec.Cmd {
	args := []string{"server", "--name", b.name, "--data-dir", b.dir}
	for _, port := range []string{"grpc", "peer", "gossip", "http"} {
		args = append(args, "--"+port, "127.0.0.1:0")
	}
	program := os.Args[0]
	if b.user != 0 {
		program = b.sharedProgram()
	}
	cmd := exec.CommandContext(b.Context(), program, append(args, more...)...)
	cmd.Env = slices.Concat(os.Environ(), []string{"LIMPET_CLUSTER_KEY=" + testClusterKey, raftTimeout(1)}, b.env)
	if b.user != 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: b.user, Gid: b.user}}
	}
	return cmd
}

// sharedProgram returns the path of a copy of this program that other users can execute.
func (b *testNode) sharedProgram() string {
	b.Helper()
	above := filepath.Dir(b.dir)
	path := filepath.Join(above, "limpet.test")
	if _, err := os.Stat(path); err == nil {
		return path
	}
	// Link the program instead of copying it, if possible. A process that another test starts during the copy would
	// inherit the open file, and Linux can't start a program while a process has its file open for writing.
	err := os.Link(os.Args[0], path)
	if err != nil {
		var raw []byte
		if raw, err = os.ReadFile(os.Args[0]); err == nil {
			err = os.WriteFile(path, raw, 0o755)
		}
	}
	if err == nil {
		err = errors.Join(os.Chmod(path, 0o755), os.Chmod(above, 0o755), os.Chmod(filepath.Dir(above), 0o755))
	}
	if err != nil {
		b.Fatal(err)
	}
	return path
}

// run starts the node, waits until its cluster has formed, calls do, and stops the node.
func (b *testNode) run(do func()) {
	b.Helper()
	var log bytes.Buffer
	cmd := b.serverCommand(b.args...)
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	b.awaitToken(ended, &log)
	if do != nil {
		do()
	}
	if err := errors.Join(cmd.Process.Signal(syscall.SIGTERM), <-ended); err != nil {
		b.Fatalf("stop the node: %v, %s", err, log.String())
	}
}

// awaitToken waits until the node has written its admin token, which shows that its cluster has formed. The channel
// ended receives the result of the node's process.
func (b *testNode) awaitToken(ended <-chan error, log *bytes.Buffer) {
	b.Helper()
	testkit.WaitFor(b, "the admin token", func() bool {
		if len(ended) > 0 {
			b.Fatalf("the node did not start: %v, %s", <-ended, log)
		}
		return readLine(filepath.Join(b.dir, "admin.token")) != ""
	})
}

// mountDisk mounts a separate file system of the given size at the data directory.
func (b *testNode) mountDisk(size string) {
	b.Helper()
	if err := os.MkdirAll(b.dir, 0o700); err != nil {
		b.Fatal(err)
	}
	if err := syscall.Mount("limpet-test", b.dir, "tmpfs", 0, "mode=0700,size="+size); err != nil {
		b.Skipf("a file system of its own needs root: %v", err)
	}
	b.Cleanup(func() {
		if err := syscall.Unmount(b.dir, syscall.MNT_DETACH); err != nil {
			b.Error(err)
		}
	})
}

// faultSetups contains a function for each row of the table in docs/cluster/troubleshooting.md. The function creates the situation
// that its row describes.
var faultSetups = map[string]func(b *testNode){
	"setting":   func(b *testNode) { b.args = []string{"--cluster-key-file", "main.go"} },
	"disk-full": func(b *testNode) { b.mountDisk("64k") },
	"disk-failing": func(b *testNode) {
		b.run(nil)
		faults := b.dir + ".faults"
		if err := os.WriteFile(faults, []byte("error"), 0o600); err != nil {
			b.Fatal(err)
		}
		b.args = []string{"--lab-disk-faults", faults}
	},
	"disk-read-only": func(b *testNode) {
		b.mountDisk("64m")
		b.run(nil)
		if err := syscall.Mount("", b.dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""); err != nil {
			b.Fatal(err)
		}
	},
	"log-damaged": func(b *testNode) {
		b.run(nil)
		for _, file := range []string{"raft.journal.0", "raft.journal.1"} {
			if err := os.Truncate(filepath.Join(b.dir, file), 4096); err != nil {
				b.Fatal(err)
			}
		}
	},
	"directory-taken": func(b *testNode) {
		b.run(nil)
		b.name = "another"
	},
	"port-taken": func(b *testNode) {
		ln, err := new(net.ListenConfig).Listen(b.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = ln.Close() })
		b.args = []string{"--peer", ln.Addr().String()}
	},
	"key-refused": func(b *testNode) {
		other := &testNode{T: b.T, dir: b.dir + "-other", name: "other"}
		port := testkit.FreeAddr(b.T)
		key, err := devcluster.NewKey()
		if err != nil {
			b.Fatal(err)
		}
		cmd := other.serverCommand("--gossip", port)
		cmd.Env = append(cmd.Env, "LIMPET_CLUSTER_KEY="+key)
		if err := cmd.Start(); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		testkit.WaitFor(b, "the other node to serve", func() bool { return readLine(filepath.Join(other.dir, "admin.token")) != "" })
		b.args = []string{"--bootstrap-expect", "3", "--join", port, "--lab-key-patience", "1s"}
	},
	"access-denied": func(b *testNode) {
		b.run(nil)
		if err := os.Chmod(filepath.Join(b.dir, "raft.db"), 0); err != nil {
			b.Fatal(err)
		}
		if os.Geteuid() != 0 {
			return
		}
		b.user = unprivilegedUser
		if err := filepath.WalkDir(b.dir, func(path string, d fs.DirEntry, err error) error {
			if d.Name() == "raft.db" {
				return err
			}
			return errors.Join(err, os.Chown(path, unprivilegedUser, unprivilegedUser))
		}); err != nil {
			b.Fatal(err)
		}
	},
	"clock-wrong": func(b *testNode) {
		offset := b.dir + ".offset"
		if err := os.WriteFile(offset, []byte((time.Until(time.Unix(0, 0)) + time.Hour).String()), 0o600); err != nil {
			b.Fatal(err)
		}
		b.args = []string{"--lab-clock-offset", offset}
	},
	"left-behind": func(b *testNode) {
		b.run(nil)
		store := b.openLog()
		if err := errors.Join(store.Stable.Set([]byte(member.LeftBehindKey), []byte("the next one")), store.Close()); err != nil {
			b.Fatal(err)
		}
	},
	"too-old": func(b *testNode) {
		b.run(nil)
		writeNewerEntry(b)
	},
}

func (b *testNode) openLog() *logstore.Store {
	b.Helper()
	store, err := logstore.Open(logstore.Config{
		Dir: b.dir, Node: b.name, Snapshots: 2, Disk: logstore.DiskConfig{WriteDeadline: testkit.Patience, Failures: 1}, Fatal: func(err error) { b.Error(err) }, Log: hclog.NewNullLogger(),
	})
	if err != nil {
		b.Fatal(err)
	}
	return store
}

// writeNewerEntry appends an entry to the log as a newer release would write it.
func writeNewerEntry(b *testNode) {
	store := b.openLog()
	var latest raft.Log
	last, err := store.Logs.LastIndex()
	if err = errors.Join(err, store.Logs.GetLog(last, &latest)); err != nil {
		b.Fatal(err)
	}
	data, err := proto.Marshal(&limpetv1.Entry{Format: state.NewestLevel + 1})
	if err == nil {
		err = store.Logs.StoreLog(&raft.Log{Index: last + 1, Term: latest.Term, Type: raft.LogCommand, Data: data})
	}
	if err = errors.Join(err, store.Close()); err != nil {
		b.Fatal(err)
	}
}

// The test creates each situation in the table of docs/cluster/troubleshooting.md. The node must exit with the code from the table.
func TestStartFaultsMatchDocumentedExitCodes(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../docs/cluster/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile("(?m)^\\| (\\d+) \\| `([a-z-]+)` \\|").FindAllStringSubmatch(string(text), -1)
	if len(rows) != len(faultSetups) {
		t.Errorf("the table has %d rows, and the test has %d situations", len(rows), len(faultSetups))
	}
	known := map[string]fault{}
	for _, f := range faults() {
		known[f.name] = f
	}
	for _, row := range rows {
		name := row[2]
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			prepare, ok := faultSetups[name]
			if !ok || strconv.Itoa(known[name].exitCode) != row[1] {
				t.Fatalf("the table has the code %s, but the program has %+v", row[1], known[name])
			}
			b := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-1"}
			prepare(b)
			var errs bytes.Buffer
			ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
			defer cancel()
			cmd := b.serverCommand(b.args...)
			cmd.Stderr = &errs
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			go func() {
				<-ctx.Done()
				_ = cmd.Process.Kill()
			}()
			_ = cmd.Wait()
			lines := strings.Split(strings.TrimSpace(errs.String()), "\n")
			last := lines[len(lines)-1]
			if got := fmt.Sprint(cmd.ProcessState.ExitCode()); got != row[1] || !strings.HasPrefix(last, "limpet: ") || !strings.Contains(last, known[name].nextStep) {
				t.Errorf("exit code %s, want %s, with the output:\n%s", got, row[1], errs.String())
			}
			t.Log(last)
		})
	}
}
