package admin_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// fakeSnapshots stores a single backup in memory.
type fakeSnapshots struct {
	content  []byte
	err      error
	restored clusterapi.Restore
}

func (s *fakeSnapshots) info() clusterapi.Snapshot {
	return clusterapi.Snapshot{Level: 4, ClusterID: "c", Seq: 9, Taken: time.UnixMilli(7), Bytes: int64(len(s.content)), Sum: [32]byte{1}}
}

func (s *fakeSnapshots) SaveSnapshot(_ context.Context, w io.Writer) (clusterapi.Snapshot, error) {
	for rest := s.content; len(rest) > 0; {
		n := min(len(rest), 100_001)
		if _, err := w.Write(rest[:n]); err != nil {
			return clusterapi.Snapshot{}, err
		}
		rest = rest[n:]
	}
	return s.info(), s.err
}

func (s *fakeSnapshots) ReceiveSnapshot(from io.Reader) (clusterapi.Snapshot, error) {
	var err error
	if s.content, err = io.ReadAll(from); err == nil && len(s.content) == 0 {
		err = errors.New("it is empty")
	}
	return s.info(), err
}

func (s *fakeSnapshots) RestoreSnapshot(_ context.Context, r clusterapi.Restore) error {
	s.restored = r
	return s.err
}

func TestSaveUploadAndRestoreSnapshot(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := &fakeSnapshots{content: bytes.Repeat([]byte("0123456789"), 100_000)}
		c := transporttest.New(t, transporttest.Config{Nodes: 1, Services: func(n *transporttest.Node, to grpc.ServiceRegistrar) {
			limpetv1.RegisterAdminServer(to, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: time.Now, Snapshots: s}))
		}})
		n := c.Nodes[0]
		a, ctx := limpetv1.NewAdminClient(n.Dial(t, n.Token(t, auth.RoleAdmin))), transporttest.Context(t)
		get := func() (got []byte, info *limpetv1.SnapshotInfo, err error) {
			stream, err := a.SaveSnapshot(ctx, &limpetv1.SaveSnapshotRequest{})
			for err == nil {
				var m *limpetv1.SaveSnapshotResponse
				if m, err = stream.Recv(); err != nil {
					break
				}
				if len(m.GetPiece()) > 256<<10 {
					return nil, nil, fmt.Errorf("a piece of %d bytes", len(m.GetPiece()))
				}
				got = append(got, m.GetPiece()...)
				info = m.GetInfo()
			}
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return got, info, err
		}
		got, info, err := get()
		if err != nil || !bytes.Equal(got, s.content) || info.GetSeq() != 9 || info.GetClusterId() != "c" || info.GetBytes() != int64(len(got)) || len(info.GetSha256()) != 32 {
			t.Fatalf("got %d bytes, info %v, error %v", len(got), info, err)
		}
		if acts, err := a.ListAudit(ctx, &limpetv1.ListAuditRequest{}); err != nil || acts.GetActs()[0].GetAction() != "snapshot save" {
			t.Errorf("got audit log %v, error %v", acts, err)
		}
		up, err := a.UploadSnapshot(ctx)
		if err != nil {
			t.Fatal(err)
		}
		s.content = nil
		for _, piece := range []string{"ab", "", "cde"} {
			if err := up.Send(&limpetv1.UploadSnapshotRequest{Piece: []byte(piece)}); err != nil {
				t.Fatal(err)
			}
		}
		if res, err := up.CloseAndRecv(); err != nil || string(s.content) != "abcde" || res.GetInfo().GetBytes() != 5 {
			t.Errorf("the node stored %q and returned %v, error %v", s.content, res, err)
		}
		req := &limpetv1.RestoreSnapshotRequest{Sha256: append([]byte{1}, make([]byte, 31)...), Replace: true}
		if _, err := a.RestoreSnapshot(ctx, req); err != nil || s.restored.Sum != s.info().Sum || !s.restored.Replace || s.restored.Foreign || !strings.HasPrefix(s.restored.Actor, "token ") {
			t.Errorf("RestoreSnapshot: got %+v, error %v", s.restored, err)
		}
		s.err = errors.New("it has runs")
		if _, err := a.RestoreSnapshot(ctx, req); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "it has runs") {
			t.Errorf("refused restore: got error %v, want FailedPrecondition", err)
		}
		if _, _, err := get(); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "it has runs") {
			t.Errorf("failed backup: got error %v, want Unavailable", err)
		}
		up, err = a.UploadSnapshot(ctx)
		if err == nil {
			_, err = up.CloseAndRecv()
		}
		if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "it is empty") {
			t.Errorf("empty upload: got error %v, want InvalidArgument", err)
		}
		if _, err := a.RestoreSnapshot(ctx, &limpetv1.RestoreSnapshotRequest{Sha256: []byte("short")}); status.Code(err) != codes.InvalidArgument {
			t.Errorf("invalid checksum: got error %v, want InvalidArgument", err)
		}
	})
}

// slowSnapshots needs ten minutes to verify a backup, and to restore it.
type slowSnapshots struct{ fakeSnapshots }

func (s *slowSnapshots) ReceiveSnapshot(from io.Reader) (clusterapi.Snapshot, error) {
	defer time.Sleep(10 * time.Minute)
	return s.fakeSnapshots.ReceiveSnapshot(from)
}

func (s *slowSnapshots) RestoreSnapshot(context.Context, clusterapi.Restore) error {
	time.Sleep(10 * time.Minute)
	return nil
}

// A call that kept the only permit for minutes would block all other expensive calls, and leave a debt because of which
// the node refuses them for even longer.
func TestLongTransfersOfBackupsHoldNoPermit(t *testing.T) {
	testkit.Within(t, time.Hour, func(t *testing.T) {
		budget := cpubudget.New(cpubudget.Config{Processors: 1})
		s := &slowSnapshots{fakeSnapshots{content: make([]byte, 4<<20)}}
		c := transporttest.New(t, transporttest.Config{Nodes: 1, Budget: budget, Services: func(n *transporttest.Node, to grpc.ServiceRegistrar) {
			limpetv1.RegisterAdminServer(to, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: time.Now, Snapshots: s}))
		}})
		n := c.Nodes[0]
		a := limpetv1.NewAdminClient(n.Dial(t, n.Token(t, auth.RoleAdmin)))
		down, err := a.SaveSnapshot(t.Context(), &limpetv1.SaveSnapshotRequest{})
		time.Sleep(time.Minute) // the client uploads a part to S3
		for err == nil {
			_, err = down.Recv()
		}
		if !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}
		up, err := a.UploadSnapshot(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		_ = up.Send(&limpetv1.UploadSnapshotRequest{Piece: []byte("abcde")}) // CloseAndRecv returns the error
		time.Sleep(time.Minute)
		if _, err := up.CloseAndRecv(); err != nil {
			t.Fatal(err)
		}
		if _, err := a.RestoreSnapshot(t.Context(), &limpetv1.RestoreSnapshotRequest{Sha256: make([]byte, 32)}); err != nil {
			t.Fatal(err)
		}
		if used := budget.Stats().Used; used > 0 {
			t.Errorf("the calls held a permit for %v", used)
		}
	})
}

// lateEncodingStream is a stream that encodes its messages only after all of them were sent. So the test fails if the sender
// reuses the buffer of an earlier message.
type lateEncodingStream struct {
	grpc.ServerStream
	ctx    context.Context //nolint:containedctx // grpc.ServerStream needs a method that returns it
	pieces [][]byte
}

func (l *lateEncodingStream) Context() context.Context { return l.ctx }

func (l *lateEncodingStream) Send(m *limpetv1.SaveSnapshotResponse) error {
	l.pieces = append(l.pieces, m.GetPiece())
	return nil
}

func TestSnapshotMessagesDontShareMemory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, s := newTestCluster(t), &fakeSnapshots{}
		for i := range 100_000 {
			s.content = fmt.Appendf(s.content, "%06d ", i)
		}
		b.admin = admin.New(admin.Config{Backend: b.node, Hub: b.node.Hub, Now: b.cluster.Wall, Snapshots: s})
		to := &lateEncodingStream{ctx: b.ctx}
		if err := b.admin.SaveSnapshot(&limpetv1.SaveSnapshotRequest{}, to); err != nil {
			t.Fatal(err)
		}
		if got := bytes.Join(to.pieces, nil); !bytes.Equal(got, s.content) {
			t.Errorf("the received backup differs: saved %d bytes, received %d", len(s.content), len(got))
		}
	})
}

// watchedSnapshots reports when a call returns, and so releases the files of the node.
type watchedSnapshots struct {
	fakeSnapshots

	returned chan error
}

func (s *watchedSnapshots) SaveSnapshot(ctx context.Context, w io.Writer) (info clusterapi.Snapshot, err error) {
	defer func() { s.returned <- err }()
	return s.fakeSnapshots.SaveSnapshot(ctx, w)
}

func (s *watchedSnapshots) ReceiveSnapshot(from io.Reader) (info clusterapi.Snapshot, err error) {
	defer func() { s.returned <- err }()
	return s.fakeSnapshots.ReceiveSnapshot(from)
}

func TestClientThatStopsReadingOrSendingLosesItsStream(t *testing.T) {
	testkit.Within(t, time.Hour, func(t *testing.T) {
		s := &watchedSnapshots{fakeSnapshots{content: make([]byte, 64<<20)}, make(chan error, 1)}
		c := transporttest.New(t, transporttest.Config{Nodes: 1, Services: func(n *transporttest.Node, to grpc.ServiceRegistrar) {
			limpetv1.RegisterAdminServer(to, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: time.Now, Snapshots: s}))
		}})
		a := limpetv1.NewAdminClient(c.Nodes[0].Dial(t, c.Nodes[0].Token(t, auth.RoleAdmin)))
		awaitFailure := func() {
			if err := <-s.returned; err == nil {
				t.Error("the node's call has succeeded")
			}
		}
		down, err := a.SaveSnapshot(t.Context(), &limpetv1.SaveSnapshotRequest{})
		testkit.Takes(t, 10*time.Minute, awaitFailure)
		for err == nil {
			_, err = down.Recv()
		}
		if status.Code(err) != codes.Unavailable {
			t.Errorf("save: got %v, want Unavailable", err)
		}
		up, err := a.UploadSnapshot(t.Context())
		for i := 0; i < 5 && err == nil; i++ { // only the pauses have a limit
			time.Sleep(time.Minute)
			err = up.Send(&limpetv1.UploadSnapshotRequest{Piece: []byte("abcde")})
		}
		if err != nil {
			t.Fatal(err)
		}
		testkit.Takes(t, 2*time.Minute, awaitFailure)
		if _, err := up.CloseAndRecv(); status.Code(err) != codes.Unavailable {
			t.Errorf("upload: got %v, want Unavailable", err)
		}
	})
}
