package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

// Snapshots saves and restores the state of the whole cluster.
type Snapshots interface {
	// SaveSnapshot writes a compressed backup to w, with all changes that were committed before the call.
	SaveSnapshot(ctx context.Context, w io.Writer) (clusterapi.Snapshot, error)
	// ReceiveSnapshot reads a backup, and stores it for RestoreSnapshot. It returns an error if the backup is not
	// complete and valid.
	ReceiveSnapshot(from io.Reader) (clusterapi.Snapshot, error)
	// RestoreSnapshot replaces the state of the cluster with the backup that was stored by ReceiveSnapshot.
	RestoreSnapshot(ctx context.Context, r clusterapi.Restore) error
}

// maxSnapshotPieceSize is the maximum size of the backup data in one message, in bytes.
const maxSnapshotPieceSize = 256 << 10

// These limits end the stream of a client that still answers pings, but has stopped reading or sending. The stream keeps
// deleted state on the disk.
const (
	// maxSavePause is long, because the client reads nothing while it uploads a part to S3, with minutes of retries.
	maxSavePause = 10 * time.Minute
	// maxUploadPause can be short, because the client reads from a local file.
	maxUploadPause = 2 * time.Minute
)

// awaitClient calls transfer, which sends or receives one message, and stops waiting for it after limit. The handler must
// then return without using the stream again. Only that ends transfer, because a handler can't cancel its stream.
func awaitClient(limit time.Duration, transfer func() error) error {
	done, timer := make(chan error, 1), time.NewTimer(limit)
	defer timer.Stop()
	go func() { done <- transfer() }()
	select {
	case err := <-done:
		return err
	case <-timer.C:
		return apierror.Unavailable("the client has transferred nothing for %s; run the command again", limit)
	}
}

// saveSnapshotAction names a manual backup in the audit log.
const saveSnapshotAction = "snapshot save"

func errNoSnapshots() error {
	return status.Error(codes.Unimplemented, "this node does not support backups")
}

// SaveSnapshot sends a backup of the whole state.
func (s *Service) SaveSnapshot(_ *limpetv1.SaveSnapshotRequest, stream grpc.ServerStreamingServer[limpetv1.SaveSnapshotResponse]) error {
	ctx := stream.Context()
	tenant, err := s.calls.OperatorTenant(ctx)
	if err != nil {
		return err
	}
	if s.cfg.Snapshots == nil {
		return errNoSnapshots()
	}
	if err := s.addToAudit(ctx, tenant, saveSnapshotAction, "", ""); err != nil { // record this before the backup is sent, because a client that aborts may already have most of it
		return err
	}
	send := func(m *limpetv1.SaveSnapshotResponse) error {
		return awaitClient(maxSavePause, func() error { return stream.Send(m) })
	}
	out := &messageWriter{
		send: func(piece []byte) error {
			return cpubudget.Wait(ctx, func() error { return send(&limpetv1.SaveSnapshotResponse{Piece: piece}) })
		},
		yield: func() error { return cpubudget.Yield(ctx) },
	}
	info, err := s.cfg.Snapshots.SaveSnapshot(ctx, out)
	if err == nil {
		err = out.flush()
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case status.Code(out.err) == codes.Unavailable:
		return out.err
	case err != nil:
		return apierror.Unavailable("save a backup: %v", err)
	}
	return send(&limpetv1.SaveSnapshotResponse{Info: snapshotInfo(info)})
}

func snapshotInfo(s clusterapi.Snapshot) *limpetv1.SnapshotInfo {
	return &limpetv1.SnapshotInfo{
		Level: int32(s.Level), ClusterId: s.ClusterID, Seq: uint64(s.Seq), TakenMs: s.Taken.UnixMilli(), Bytes: s.Bytes, Sha256: s.Sum[:],
	}
}

// UploadSnapshot receives a backup, and stores it for RestoreSnapshot.
func (s *Service) UploadSnapshot(stream grpc.ClientStreamingServer[limpetv1.UploadSnapshotRequest, limpetv1.UploadSnapshotResponse]) error {
	if _, err := s.calls.OperatorTenant(stream.Context()); err != nil {
		return err
	}
	if s.cfg.Snapshots == nil {
		return errNoSnapshots()
	}
	// The upload mostly waits for the network and the disk. Even its checksum takes no permit for expensive work: that
	// would leave a debt of minutes, and the node would refuse the restore.
	cpubudget.Release(stream.Context())
	in := &uploadReader{next: stream.Recv}
	info, err := s.cfg.Snapshots.ReceiveSnapshot(in)
	switch {
	case in.err != nil:
		return in.err
	case errors.Is(err, clusterapi.ErrNoRoom):
		return status.Error(codes.ResourceExhausted, err.Error())
	case err != nil:
		return input.Invalid("piece", "", "the upload is not a complete backup", err.Error())
	}
	return stream.SendAndClose(&limpetv1.UploadSnapshotResponse{Info: snapshotInfo(info)})
}

// uploadReader is a reader for the data of an upload.
type uploadReader struct {
	next   func() (*limpetv1.UploadSnapshotRequest, error)
	unread []byte
	err    error // error of the stream, except io.EOF
}

// Read implements io.Reader.
func (u *uploadReader) Read(p []byte) (int, error) {
	for len(u.unread) == 0 {
		var m *limpetv1.UploadSnapshotRequest
		err := awaitClient(maxUploadPause, func() (err error) {
			m, err = u.next()
			return err
		})
		if errors.Is(err, io.EOF) {
			return 0, io.EOF
		}
		if err != nil {
			u.err = err
			return 0, err
		}
		u.unread = m.GetPiece()
	}
	n := copy(p, u.unread)
	u.unread = u.unread[n:]
	return n, nil
}

// RestoreSnapshot replaces the state of the cluster with the backup that was uploaded before.
func (s *Service) RestoreSnapshot(ctx context.Context, r *limpetv1.RestoreSnapshotRequest) (*limpetv1.RestoreSnapshotResponse, error) {
	if _, err := s.calls.OperatorTenant(ctx); err != nil {
		return nil, err
	}
	if s.cfg.Snapshots == nil {
		return nil, errNoSnapshots()
	}
	restore := clusterapi.Restore{Replace: r.GetReplace(), Foreign: r.GetOtherCluster(), Actor: call.CallerActor(ctx)}
	if copy(restore.Sum[:], r.GetSha256()) != len(restore.Sum) || len(r.GetSha256()) != len(restore.Sum) {
		return nil, input.Invalid("sha256", fmt.Sprintf("%x", r.GetSha256()), "must have 32 bytes", "use the checksum from the answer to the upload")
	}
	// A restore can take hours. Meanwhile, the client needs a permit to ask for the progress.
	cpubudget.Release(ctx)
	if err := s.cfg.Snapshots.RestoreSnapshot(ctx, restore); err != nil { // this also adds the action to the audit log of the restored state
		if errors.Is(err, clusterapi.ErrUnavailable) {
			return nil, apierror.Unavailable("restore the backup: %v", err)
		}
		return nil, conflictError("sha256", fmt.Sprintf("%.6x", r.GetSha256()), err)
	}
	v := s.cfg.Backend.View()
	n := v.Counts()
	return &limpetv1.RestoreSnapshotResponse{
		LiveRuns: int64(n.LiveRuns), Pins: int64(n.Pins), Workers: int64(n.Workers), Seq: uint64(v.Seq()), StoredKeys: int64(v.StoredTotal().Keys),
	}, nil
}

// messageWriter is a writer that sends its data in messages of maxSnapshotPieceSize bytes.
type messageWriter struct {
	send   func([]byte) error
	yield  func() error // waits for the processor time with which the next data is made
	buffer []byte
	err    error // first error of send, after which the stream must not be used
}

// Write implements io.Writer.
func (p *messageWriter) Write(data []byte) (int, error) {
	for rest := data; len(rest) > 0; {
		n := min(len(rest), maxSnapshotPieceSize-len(p.buffer))
		p.buffer, rest = append(p.buffer, rest[:n]...), rest[n:]
		if len(p.buffer) == maxSnapshotPieceSize {
			if err := p.flush(); err != nil {
				return len(data) - len(rest), err
			}
		}
	}
	return len(data), p.yield()
}

// flush sends the remaining data. It allocates a new buffer, because gRPC may still use the old one after send has
// returned.
func (p *messageWriter) flush() error {
	if len(p.buffer) == 0 || p.err != nil {
		p.buffer = nil
		return p.err
	}
	piece := p.buffer
	p.buffer = make([]byte, 0, maxSnapshotPieceSize)
	p.err = p.send(piece)
	return p.err
}
