package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/backup/buckettest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestInspectBackupWithoutNode(t *testing.T) {
	m := fsm.NewMachine()
	m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1, Wall: 1}, Commands: []fsm.Command{{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: "11111111-1111-4111-8111-111111111111", TenantName: "default", ClusterId: "c-1", KeyId: "k", Key: []byte{1},
	}}}}})
	file := filepath.Join(t.TempDir(), "x.backup")
	if _, err := backup.Create(file, func(w io.Writer) (clusterapi.Snapshot, error) { return backup.Write(w, m.View(), nil, time.Now()) }); err != nil {
		t.Fatal(err)
	}
	try := func(args ...string) (code int, out, errs string) {
		var o, e bytes.Buffer
		code = run(t.Context(), args, stdio{strings.NewReader(""), &o, &e})
		return code, o.String(), e.String()
	}
	if code, out, errs := try("snapshot", "inspect", file); code != exitOK || !strings.Contains(out, "cluster c-1   level 2   seq 1") || !strings.Contains(out, "runs: 0 unfinished") {
		t.Errorf("exit %d: %s%s, want exit 0 and the header of the backup", code, out, errs)
	}
	var facts struct {
		Cluster string `json:"cluster_id"`
		Workers *int   `json:"workers"`
	}
	if code, out, errs := try("snapshot", "inspect", file, "-o", "json"); code != exitOK || json.Unmarshal([]byte(out), &facts) != nil || facts.Cluster != "c-1" || facts.Workers == nil {
		t.Errorf("exit %d: %s%s, want exit 0 and the header of the backup", code, out, errs)
	}
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	store, authority := buckettest.Start("key", "hush"), filepath.Join(t.TempDir(), "ca.crt")
	defer store.Close()
	if err := os.WriteFile(authority, store.Authority, 0o600); err != nil {
		t.Fatal(err)
	}
	store.Put("backups/limpet-c-1-20260101T000000Z.backup", bytes.Clone(raw))
	for name, value := range map[string]string{"AWS_ENDPOINT_URL": store.URL, "AWS_CA_BUNDLE": authority, "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "hush"} {
		t.Setenv(name, value)
	}
	if code, out, errs := try("snapshot", "inspect", "s3://backups/"); code != exitOK || !strings.Contains(out, "cluster c-1   level 2   seq 1") {
		t.Errorf("exit %d: %s%s, want exit 0 and the header of the newest backup", code, out, errs)
	}
	raw[len(raw)-5] ^= 1
	if err := os.WriteFile(file, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	checkWording := testkit.RecordedWording(t)
	for i, c := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"snapshot", "inspect", file}, exitFailure, "damaged"},
		{[]string{"snapshot", "restore", file}, exitFailure, "damaged"}, // before the command connects to a node
		{[]string{"snapshot", "inspect", file + "x"}, exitNotFound, file + "x"},
		{[]string{"snapshot", "inspect", "s3://backups/mine"}, exitNotFound, "mine"},
		{[]string{"snapshot", "restore", "s3://key:hush@backups/mine"}, exitUsage, `"s3://...@backups/mine"`},
		{[]string{"snapshot", "save", "s3://backups/"}, exitUsage, `"s3://backups/"`},
		{[]string{"snapshot", "save", filepath.Join(file+"x", "y")}, exitUsage, file + "x"},
		{[]string{"snapshot", "save", file}, exitConflict, "--force"},
		{[]string{"snapshot", "save", "s3://backups/limpet-c-1-20260101T000000Z.backup"}, exitConflict, "--force"},
		{[]string{"recover", t.TempDir()}, exitConflict, os.TempDir()},
	} {
		code, out, errs := try(c.args...)
		if code != c.code || !strings.Contains(errs, c.want) {
			t.Errorf("%v: exit %d, want %d; %s%s", c.args, code, c.code, out, errs)
		}
		if c.code != exitFailure { // errors about damage contain checksums, which differ each time
			checkWording(strconv.Itoa(i), errs)
		}
	}
}

// backupSource is a node that sends the pieces of a backup, each after a pause.
type backupSource struct {
	limpetv1.AdminClient
	grpc.ClientStream

	pieces []*limpetv1.SaveSnapshotResponse
	pause  time.Duration
}

func (b *backupSource) SaveSnapshot(context.Context, *limpetv1.SaveSnapshotRequest, ...grpc.CallOption) (grpc.ServerStreamingClient[limpetv1.SaveSnapshotResponse], error) {
	return b, nil
}

func (b *backupSource) Recv() (*limpetv1.SaveSnapshotResponse, error) {
	if len(b.pieces) == 0 {
		return nil, io.EOF
	}
	time.Sleep(b.pause)
	piece := b.pieces[0]
	b.pieces = b.pieces[1:]
	return piece, nil
}

// slowBucket needs a minute for each write.
type slowBucket struct{}

func (slowBucket) Write(p []byte) (int, error) {
	time.Sleep(time.Minute)
	return len(p), nil
}

func TestTimeoutOfSaveCountsOnlySilenceOfTheNode(t *testing.T) {
	for pause, wantTimeout := range map[time.Duration]bool{9 * time.Second: false, 11 * time.Second: true} {
		testkit.Within(t, 4*time.Minute, func(t *testing.T) {
			ctx, cancel := context.WithCancelCause(t.Context())
			defer cancel(nil)
			node := &backupSource{pieces: []*limpetv1.SaveSnapshotResponse{{}, {}, {Info: &limpetv1.SnapshotInfo{}}}, pause: pause}
			_, err := (&client{timeout: 10 * time.Second}).receiveSnapshot(ctx, node, slowBucket{}, cancel)
			if err != nil || (ctx.Err() != nil) != wantTimeout {
				t.Errorf("pauses of %v: got %v and the timeout %v", pause, err, context.Cause(ctx))
			}
		})
	}
}

func TestBackupIsCompleteAfterLastPiece(t *testing.T) {
	sum := bytes.Repeat([]byte{7}, 32)
	last := &limpetv1.SaveSnapshotResponse{Piece: []byte("c"), Info: &limpetv1.SnapshotInfo{Level: 2, ClusterId: "c-1", Seq: 3, TakenMs: 4000, Bytes: 5, Sha256: sum}}
	all := []*limpetv1.SaveSnapshotResponse{{Piece: []byte("a")}, {Piece: []byte("b")}, last}
	for whole, pieces := range map[bool][]*limpetv1.SaveSnapshotResponse{true: all, false: all[:2]} {
		var file bytes.Buffer
		got, err := (&client{timeout: time.Hour}).receiveSnapshot(t.Context(), &backupSource{pieces: pieces}, &file, func(error) {})
		if !whole {
			if err == nil || errors.Is(err, io.EOF) {
				t.Errorf("without the last piece: %v", err)
			}
			continue
		}
		want := clusterapi.Snapshot{Level: 2, ClusterID: "c-1", Seq: 3, Taken: time.UnixMilli(4000), Bytes: 5, Sum: [32]byte(sum)}
		if err != nil || got != want || file.String() != "abc" {
			t.Errorf("the file contains %q with the header %+v, %v; want %+v", file.String(), got, err, want)
		}
		facts := map[string]any{"file": "f", "cluster_id": "c-1", "level": 2, "seq": uint64(3), "taken": "1970-01-01T00:00:04Z", "bytes": int64(5), "sha256": strings.Repeat("07", 32)}
		if said := snapshotFacts("f", got); !maps.Equal(said, facts) {
			t.Errorf("the facts for programs are %v, want %v", said, facts)
		}
	}
}

// slowRestore is a leader whose restore takes 45 seconds. Two nodes receive the stored state for the first 25 seconds.
type slowRestore struct {
	limpetv1.AdminClient

	began time.Time
}

func (slowRestore) RestoreSnapshot(context.Context, *limpetv1.RestoreSnapshotRequest, ...grpc.CallOption) (*limpetv1.RestoreSnapshotResponse, error) {
	time.Sleep(45 * time.Second)
	return &limpetv1.RestoreSnapshotResponse{}, nil
}

func (s slowRestore) GetClusterStatus(_ context.Context, r *limpetv1.GetClusterStatusRequest, _ ...grpc.CallOption) (*limpetv1.GetClusterStatusResponse, error) {
	tens := int64(time.Since(s.began).Round(10*time.Second) / (10 * time.Second))
	switch {
	case !r.GetWithoutHashes(), tens > 3:
		return nil, errors.New("the token is invalid")
	case tens == 3:
		return &limpetv1.GetClusterStatusResponse{Nodes: []*limpetv1.NodeInfo{{Name: "a", Storage: &limpetv1.NodeStorage{}}}}, nil
	}
	return &limpetv1.GetClusterStatusResponse{Nodes: []*limpetv1.NodeInfo{
		{Name: "a"},
		{Name: "b", Storage: &limpetv1.NodeStorage{ReceivedBytes: tens << 30, ExpectedBytes: 4 << 30}},
		{Name: "c", Storage: &limpetv1.NodeStorage{ReceivedBytes: 3 << 30, ExpectedBytes: 4 << 30}},
	}}, nil
}

func TestRestoreShowsTheSlowestNode(t *testing.T) {
	for format, want := range map[string]string{
		"json": "",
		"table": "b is receiving the stored state: 1.0 GiB of 4.0 GiB (25%), 10s\nb is receiving the stored state: 2.0 GiB of 4.0 GiB (50%), 20s\n" +
			"restoring the backup, 30s\nrestoring the backup, 40s\n",
	} {
		testkit.Within(t, 45*time.Second, func(t *testing.T) {
			var out, errs strings.Builder
			c := &client{io: stdio{nil, &out, &errs}, output: format}
			c.enableProgress(false)
			_, err := c.restoreUploaded(t.Context(), slowRestore{began: time.Now()}, &limpetv1.RestoreSnapshotRequest{})
			c.progress.Clear()
			if err != nil || out.Len() > 0 || errs.String() != want {
				t.Errorf("%s: got %v, the output %q and the progress %q; want %q", format, err, &out, &errs, want)
			}
		})
	}
}

// A restore makes the token file of a development cluster invalid, but not the admin token of its node. The output must
// name the file with the valid token.
func TestRestoreNamesAdminTokenPath(t *testing.T) {
	hideClusters(t)
	if got := (&client{}).adminTokenPath(); got != "admin.token" {
		t.Errorf("without a development cluster, the path is %s", got)
	}
	if err := os.Mkdir(filepath.Dir(devTokenFile()), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(devTokenFile(), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, want := (&client{}).adminTokenPath(), filepath.Join(".limpet-dev", "node-1", "admin.token"); got != want {
		t.Errorf("with a development cluster, the path is %s, want %s", got, want)
	}
}

// stalledLeader accepts some pieces of an upload, each after a minute, and then doesn't respond.
type stalledLeader struct {
	limpetv1.AdminClient
	grpc.ClientStream

	pieces int
	ended  <-chan struct{}
}

func (l *stalledLeader) UploadSnapshot(ctx context.Context, _ ...grpc.CallOption) (grpc.ClientStreamingClient[limpetv1.UploadSnapshotRequest, limpetv1.UploadSnapshotResponse], error) {
	l.ended = ctx.Done()
	return l, nil
}

func (l *stalledLeader) Send(*limpetv1.UploadSnapshotRequest) error {
	if l.pieces--; l.pieces < 0 {
		<-l.ended
		return io.EOF
	}
	time.Sleep(time.Minute)
	return nil
}

func (l *stalledLeader) CloseAndRecv() (*limpetv1.UploadSnapshotResponse, error) {
	<-l.ended
	return nil, context.Canceled
}

func TestUploadEndsIfTheLeaderStalls(t *testing.T) {
	file, content := filepath.Join(t.TempDir(), "backup"), make([]byte, 1<<20) // five pieces with the header
	if _, err := backup.Create(file, func(w io.Writer) (clusterapi.Snapshot, error) {
		_, err := w.Write(content)
		return clusterapi.Snapshot{Bytes: int64(len(content)), Sum: sha256.Sum256(content)}, err
	}); err != nil {
		t.Fatal(err)
	}
	f, err := backup.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	for _, pieces := range []int{0, 3, 5} {
		testkit.Within(t, time.Hour, func(t *testing.T) {
			testkit.Takes(t, time.Duration(pieces)*time.Minute+maxUploadPause, func() {
				if _, err := (&client{}).uploadSnapshot(t.Context(), &stalledLeader{pieces: pieces}, f); exitCodeOf(err) != exitUnavailable {
					t.Errorf("after %d pieces: got %v", pieces, err)
				}
			})
		})
	}
}
