package attack

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// otherUsersPermissions contains the permission bits of all users except for the owner.
const otherUsersPermissions fs.FileMode = 0o077

// secrets returns tokens and keys of the cluster that other users must not be able to read. The keys of the map
// describe them.
func (c *cluster) secrets(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{"the token of the operator": c.adminToken, "a token of an SDK": c.token(t)}
	out["the cluster key"] = readLine(filepath.Join(c.dir, "cluster.key"))
	for node := range nodeCount {
		out["the token of "+nodeName(node)] = readLine(filepath.Join(c.dir, nodeName(node), "admin.token"))
	}
	for what, secret := range out {
		if len(secret) < 20 {
			t.Fatalf("%s is %q", what, secret)
		}
	}
	return out
}

func TestProcessArgumentsContainNoSecrets(t *testing.T) {
	c := sharedCluster(t)
	processes := []int{c.cmd.Process.Pid}
	for node := range nodeCount {
		processes = append(processes, c.pid(t, node))
	}
	secrets := c.secrets(t)
	for _, pid := range processes {
		words, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if err != nil || !bytes.Contains(words, []byte("limpet")) {
			t.Fatalf("arguments of process %d: %q, %v", pid, words, err)
		}
		for what, secret := range secrets {
			if bytes.Contains(words, []byte(secret)) {
				t.Errorf("%s is in the arguments of process %d", what, pid)
			}
		}
	}
}

func TestLogsAndPublicPagesContainNoSecrets(t *testing.T) {
	c := sharedCluster(t)
	secrets := c.secrets(t)
	texts := map[string]string{"the output of `limpet dev`": readLine(c.dir + ".log")}
	for node := range nodeCount {
		texts["the log of "+nodeName(node)] = c.log(t, node)
		for _, path := range []string{"/", "/metrics", "/status.json", "/readyz?verbose"} {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+c.addr(node, httpPort)+path, nil)
			if err != nil {
				t.Fatal(err)
			}
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(res.Body)
			if err = errors.Join(err, res.Body.Close()); err != nil || len(body) == 0 {
				t.Fatalf("%s of %s: %d bytes, %v", path, nodeName(node), len(body), err)
			}
			texts[path+" of "+nodeName(node)] = string(body)
		}
	}
	for where, text := range texts {
		for what, secret := range secrets {
			if strings.Contains(text, secret) {
				t.Errorf("%s is in %s", what, where)
			}
		}
	}
}

// snapshottingNode is a node that writes a snapshot after about 64 log entries.
type snapshottingNode struct {
	dir, keyFile string
	cluster      *cluster // the same node, for the helper methods of cluster
	cmd          *exec.Cmd
}

// start starts the node with a umask that allows other users to read new files. So the node itself must set restrictive
// permissions.
func (s *snapshottingNode) start(t *testing.T) {
	t.Helper()
	log, err := os.OpenFile(s.dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	a := s.cluster.addr
	s.cmd = exec.CommandContext(t.Context(), "sh", "-c", `umask 0; exec "$0" "$@"`, programPath, "server", "--name", "n", "--data-dir", s.dir,
		"--cluster-key-file", s.keyFile, "--grpc", a(0, grpcPort), "--peer", a(0, peerPort), "--gossip", a(0, gossipPort), "--http", a(0, httpPort),
		"--lab-snapshot-entries", "64")
	s.cmd.Stdout, s.cmd.Stderr = log, log
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if s.stop(); t.Failed() {
			t.Log(readLine(s.dir + ".log"))
		}
	})
}

func (s *snapshottingNode) stop() {
	_ = s.cmd.Process.Signal(syscall.SIGTERM)
	_ = s.cmd.Wait()
}

func (s *snapshottingNode) setKeys(t *testing.T, keys ...string) {
	t.Helper()
	if err := os.WriteFile(s.keyFile, []byte(strings.Join(keys, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func newKey(t *testing.T) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), programPath, "keygen").Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// Other users must not be able to read the data directory. Its files must not contain the private key that signs tokens
// in plain text.
func TestDataDirectoryIsPrivate(t *testing.T) {
	t.Parallel()
	base := testkit.FreePorts(t)
	s := &snapshottingNode{dir: filepath.Join(t.TempDir(), "data"), cluster: &cluster{basePort: base}}
	s.keyFile = s.dir + ".key"
	if err := os.Mkdir(s.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	key := newKey(t)
	s.setKeys(t, key)
	s.start(t)
	testkit.WaitFor(t, "the token of the node", func() bool {
		s.cluster.adminToken = readLine(filepath.Join(s.dir, "admin.token"))
		return s.cluster.adminToken != ""
	})
	events := compat.NewEventsServiceClient(s.cluster.conn(t, 0))
	testkit.WaitFor(t, "a snapshot", func() bool {
		_, _ = events.Push(withToken(t.Context(), s.cluster.adminToken), &compat.PushEventRequest{Key: "k", Payload: "{}", EventTimestamp: timestamppb.Now()})
		found, err := filepath.Glob(filepath.Join(s.dir, "snapshots", "*[0-9]", "state.bin"))
		return err == nil && len(found) > 0
	})
	s.checkDataDirectory(t)

	// After each change of the cluster key, old tokens stay valid, and new tokens can be created.
	for range 2 {
		old := key
		key = newKey(t)
		s.setKeys(t, key, old)
		if err := s.cmd.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		s.revokeTokensOfOldKey(t)
	}
	s.stop()
	s.setKeys(t, key)
	s.start(t)
	if s.cluster.token(t) == "" {
		t.Error("a node that only has the new key creates no tokens")
	}
	s.checkDataDirectory(t)
}

// revokeTokensOfOldKey revokes all tokens that were signed with old keys. Somebody with the old cluster key and the data
// directory could create more of these tokens.
func (s *snapshottingNode) revokeTokensOfOldKey(t *testing.T) {
	t.Helper()
	old := s.cluster.adminToken
	testkit.WaitFor(t, "a token that a new key has signed", func() bool {
		s.cluster.adminToken = readLine(filepath.Join(s.dir, "admin.token"))
		return s.cluster.adminToken != "" && s.cluster.adminToken != old
	})
	api := limpetv1.NewAdminClient(s.cluster.conn(t, 0))
	retire := func(token string) error {
		_, err := api.RevokeToken(withToken(t.Context(), token), &limpetv1.RevokeTokenRequest{OldKeys: true})
		return err
	}
	if err := retire(old); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "admin.token") {
		t.Errorf("with a token that would be revoked, got %v, want FailedPrecondition", err)
	}
	testkit.WaitFor(t, "the old key to be retired", func() bool { return retire(s.cluster.adminToken) == nil })
	if _, err := api.GetClusterStatus(withToken(t.Context(), old), &limpetv1.GetClusterStatusRequest{}); status.Code(err) != codes.Unauthenticated {
		t.Errorf("with a token that the old key signed, got %v, want Unauthenticated", err)
	}
}

// checkDataDirectory reports an error for each file in the data directory that other users can access or that contains a private
// key.
func (s *snapshottingNode) checkDataDirectory(t *testing.T) {
	t.Helper()
	// The first bytes of the private part of a P-256 key in the format PKCS #8.
	private := []byte{0x04, 0x6d, 0x30, 0x6b, 0x02, 0x01, 0x01, 0x04, 0x20}
	err := filepath.WalkDir(s.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return ignoreRemoved(err)
		}
		info, err := d.Info()
		if err != nil {
			return ignoreRemoved(err)
		}
		if info.Mode().Perm()&otherUsersPermissions != 0 {
			t.Errorf("other users can access %s: mode %04o", path, info.Mode().Perm())
		}
		if d.IsDir() {
			return nil
		}
		text, err := os.ReadFile(path)
		if bytes.Contains(text, private) {
			t.Errorf("%s contains a private key in plain text", path)
		}
		return ignoreRemoved(err)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// ignoreRemoved returns nil for the error about a missing file, because a running node renames its temporary files.
func ignoreRemoved(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
