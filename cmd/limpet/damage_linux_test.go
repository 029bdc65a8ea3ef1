package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/recovery"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// damageFuncs contains ways to damage a file.
var damageFuncs = map[string]func(path string, b []byte) error{
	"cut short": func(path string, b []byte) error { return os.WriteFile(path, b[:len(b)/2], 0o600) },
	"a zeroed page": func(path string, b []byte) error {
		at := len(b) / 2 / 4096 * 4096
		clear(b[at:min(len(b), at+4096)])
		return os.WriteFile(path, b, 0o600)
	},
	"flipped bits": func(path string, b []byte) error {
		for i := 7; i < len(b); i += 509 {
			b[i] ^= 0x10
		}
		return os.WriteFile(path, b, 0o600)
	},
	"a foreign file": func(path string, _ []byte) error {
		return os.WriteFile(path, bytes.Repeat([]byte("GIF89a "), 3000), 0o600)
	},
	"of another user": func(path string, _ []byte) error {
		return errors.Join(os.Chmod(path, 0o600), os.Chown(path, 0, 0))
	},
}

const unprivilegedUser = 65534

// TestDamagedFilesAreReported damages each file of a data directory in each way. The node must either
// start with all its data, or exit with a code from the table in the documentation and a message that says what to do.
func TestDamagedFilesAreReported(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("a file of another user needs root")
	}
	shared := t.TempDir()
	base := &testNode{T: t, dir: filepath.Join(shared, "whole"), name: "node-1"}
	base.sharedProgram() // once, before the subtests need it
	base.run(nil)
	left, err := recovery.Open(base.dir) // recover the node, because this writes a snapshot, which the test can then damage too
	if err == nil {
		err = errors.Join(left.Recover(t.Context(), "whole"), left.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	code, whole, said := base.startAs(0)
	if code != "" {
		t.Fatalf("the node with the undamaged directory exited with %s: %s", code, said)
	}
	var files []string
	if err = filepath.WalkDir(base.dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			name, _ := filepath.Rel(base.dir, path)
			files = append(files, name)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if len(files) < 8 {
		t.Fatalf("the data directory contains only %v, want at least 8 files", files)
	}
	text, err := os.ReadFile("../../docs/cluster/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	var codes []string
	for _, row := range regexp.MustCompile("(?m)^\\| (\\d+) \\| `[a-z-]+` \\|").FindAllStringSubmatch(string(text), -1) {
		codes = append(codes, row[1])
	}
	kinds := regexp.MustCompile(`\d+-\d+-\d+`)
	for _, file := range files {
		for how, damage := range damageFuncs {
			t.Run(kinds.ReplaceAllString(file, "N")+" "+how, func(t *testing.T) {
				t.Parallel()
				b := &testNode{T: t, dir: filepath.Join(shared, strings.NewReplacer("/", "-", " ", "-").Replace(t.Name())), name: "node-1"}
				if err := os.CopyFS(b.dir, os.DirFS(base.dir)); err != nil {
					t.Fatal(err)
				}
				own := func(path string, _ fs.DirEntry, err error) error {
					return errors.Join(err, os.Chown(path, unprivilegedUser, unprivilegedUser))
				}
				if err := errors.Join(os.Chmod(b.dir, 0o700), filepath.WalkDir(b.dir, own)); err != nil {
					t.Fatal(err)
				}
				path := filepath.Join(b.dir, file)
				raw, err := os.ReadFile(path)
				if err == nil {
					err = damage(path, raw)
				}
				if err != nil {
					t.Fatal(err)
				}
				switch code, seq, said := b.startAs(unprivilegedUser); {
				case code == "" && seq < whole:
					t.Errorf("the node became leader with only %d of %d commands", seq, whole)
				case code != "" && (!slices.Contains(codes, code) || !strings.HasPrefix(said, "limpet: ")):
					t.Errorf("the node exited with %s and the message:\n%s, want a documented exit code and a message that begins with limpet:", code, said)
				default:
					t.Log(code, said)
				}
				_ = os.RemoveAll(b.dir)
			})
		}
	}
}

// processOutput records the output of a process.
type processOutput struct {
	mu   sync.Mutex
	text strings.Builder
}

// Write implements io.Writer.
func (s *processOutput) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(b)
}

func (s *processOutput) all() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

// last returns the last line of the output.
func (s *processOutput) last() string {
	lines := strings.Split(strings.TrimSpace(s.all()), "\n")
	return lines[len(lines)-1]
}

var leaderLogLine = regexp.MustCompile(`leading: term=\d+ seq=(\d+)`)

// startAs starts the node as the given user, and waits until it becomes the leader or exits. If it exits, startAs
// returns the exit code and the last line of the log. Otherwise, code is "" and seq is the number of commands in the
// state.
func (b *testNode) startAs(user uint32) (code string, seq int, last string) {
	b.Helper()
	ctx, cancel := context.WithTimeout(b.Context(), testkit.Patience)
	defer cancel()
	b.user = user
	cmd := b.serverCommand(b.args...)
	var log processOutput
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	ended := make(chan struct{})
	go func() { _ = cmd.Wait(); close(ended) }()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-ended:
			return fmt.Sprint(cmd.ProcessState.ExitCode()), 0, log.last()
		case <-tick.C:
			found := leaderLogLine.FindStringSubmatch(log.all())
			if found == nil {
				continue
			}
			_ = cmd.Process.Kill()
			<-ended
			seq, _ = strconv.Atoi(found[1])
			return "", seq, log.last()
		case <-ctx.Done():
			_ = cmd.Process.Kill()
			<-ended
			b.Fatalf("the node has neither become leader nor exited:\n%s", log.all())
		}
	}
}

// One bit of the leader's largest table flips, and a follower is replaced. The transfer to that follower reads the bit.
func TestDamagedLeaderWithAReplacedFollower_Release(t *testing.T) {
	t.Parallel()
	d := startTestCluster(t, 3)
	token := filepath.Join(t.TempDir(), "token")
	mustSucceed(t, os.WriteFile(token, []byte(readLine(d.Path("node-1", "admin.token"))), 0o600))
	at := func(node int, args ...string) []string {
		return append(args, "--addr", d.GRPC(node), "--token-file", token)
	}
	var lines strings.Builder
	for i := range 200 {
		fmt.Fprintf(&lines, `{"class":"notes","key":"%03d","state":{"text":"%s"}}`+"\n", i, clustertest.RandomText(uint64(i), 50_000))
	}
	file := filepath.Join(t.TempDir(), "keys.jsonl")
	mustSucceed(t, os.WriteFile(file, []byte(lines.String()), 0o600))
	runSuccessfully(t, at(0, "key", "import", file)...)
	// A restore leaves each node with a snapshot, and without the log before it.
	backup := filepath.Join(t.TempDir(), "backup")
	runSuccessfully(t, at(0, "snapshot", "save", backup)...)
	runSuccessfully(t, at(0, "snapshot", "restore", backup, "--yes")...)
	awaitHealthy := func() {
		testkit.WaitFor(t, "three healthy voters", func() bool {
			_, out, _ := runCLI(t, at(0, "cluster", "status", "-o", "json")...)
			var status struct {
				Nodes []struct{ Healthy, Voter bool }
			}
			return json.Unmarshal([]byte(out), &status) == nil && len(status.Nodes) == 3 &&
				!slices.ContainsFunc(status.Nodes, func(n struct{ Healthy, Voter bool }) bool { return !n.Healthy || !n.Voter })
		})
	}
	awaitHealthy()
	name, err := d.Leader(t.Context())
	mustSucceed(t, err)
	leader := slices.Index([]string{d.Name(0), d.Name(1), d.Name(2)}, name)
	pid, replaced := d.PID(leader), d.Name((leader+1)%3)
	flipBitOfLargestTable(t, d.Path(name, "state"))
	_, err = d.Kill(t.Context(), replaced)
	mustSucceed(t, errors.Join(err, os.RemoveAll(d.Path(replaced))))
	began := time.Now()
	restartNode(t, d, replaced)
	awaitHealthy()
	t.Logf("all nodes are healthy after %v", time.Since(began))
	for node := range 3 {
		if got := runSuccessfully(t, at(node, "key", "export", "notes")...); withoutRevisions(got) != lines.String() {
			t.Errorf("%s exports %d bytes that differ from the %d imported ones", d.Name(node), len(got), lines.Len())
		}
	}
	log, err := os.ReadFile(d.Path(name, "log"))
	if mustSucceed(t, err); d.PID(leader) != pid || !bytes.Contains(log, []byte("copying the stored state from another node")) {
		t.Errorf("the former leader has ended, or has copied nothing:\n%s", log)
	}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// flipBitOfLargestTable changes a table of the live database in place, and so all its links.
func flipBitOfLargestTable(t *testing.T, dir string) {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join(dir, "live-*", "*.sst"))
	var largest string
	var content []byte
	for _, path := range paths {
		if b, _ := os.ReadFile(path); len(b) > len(content) {
			largest, content = path, b
		}
	}
	f, err := os.OpenFile(largest, os.O_WRONLY, 0)
	mustSucceed(t, err)
	_, err = f.WriteAt([]byte{content[len(content)/2] ^ 1}, int64(len(content)/2))
	mustSucceed(t, errors.Join(err, f.Close()))
}

// The node's output blocks, as a file on the failed disk would.
func TestNodeWithAFailedDiskExitsAlthoughItsOutputHangs_Release(t *testing.T) {
	t.Parallel()
	b := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-1"}
	unread, output, err := os.Pipe()
	mustSucceed(t, err)
	defer func() { _, _ = unread.Close(), output.Close() }()
	faults, grpc := b.dir+".faults", testkit.FreeAddr(t)
	cmd := b.serverCommand("--lab-disk-faults", faults, "--grpc", grpc)
	cmd.Stderr = output
	mustSucceed(t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	b.awaitToken(ended, new(bytes.Buffer))
	go func() { _, _ = output.Write(make([]byte, 1<<20)) }() // fills the pipe
	mustSucceed(t, os.WriteFile(faults, []byte("stall"), 0o600))
	runCLI(t, "settings", "set", "erase-within=1h", "--addr", grpc, "--token-file", filepath.Join(b.dir, "admin.token"))
	testkit.WaitFor(t, "the end of the node", func() bool { return len(ended) > 0 })
	if code := cmd.ProcessState.ExitCode(); code != exitDisk {
		t.Errorf("got the exit code %d, want %d", code, exitDisk)
	}
}
