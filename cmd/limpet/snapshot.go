package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/backup/bucket"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
)

const bucketHelp = `

FILE can also be in an S3 bucket: s3://BUCKET/NAME. s3://BUCKET/PREFIX/ stands for the newest automatic backup there. The command reads
credentials from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from ~/.aws/credentials. For a store other than AWS, set AWS_ENDPOINT_URL.`

func newSnapshot(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "snapshot", Short: "Back up and restore the state of the cluster"}
	force := false
	save := &cobra.Command{
		Use: "save FILE", Short: "Save a backup of the cluster state to a file",
		Long: `Save a backup of the cluster state to a file. The cluster keeps working meanwhile.

The file contains the inputs and outputs of all runs in memory, and the state of stored classes. They are unencrypted, so only
the file's owner can read it. It also contains the key that signs tokens, encrypted with the cluster key.
Store the backup and the cluster key in different places.` + bucketHelp,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return c.saveSnapshot(cmd.Context(), args[0], force) },
	}
	save.Flags().BoolVar(&force, "force", false, "replace FILE if it exists, once the new backup is complete")
	cmd.AddCommand(
		save,
		&cobra.Command{
			Use: "inspect FILE", Short: "Show the content of a backup, and check that it is complete", Args: cobra.ExactArgs(1),
			Long: "Show the content of a backup, and check that it is complete. The command does not connect to the cluster." + bucketHelp,
			RunE: func(cmd *cobra.Command, args []string) error { return c.inspectSnapshot(cmd.Context(), args[0]) },
		},
		newRestore(c),
	)
	return cmd
}

func (c *client) saveSnapshot(ctx context.Context, path string, force bool) error {
	if err := c.checkOutput(); err != nil {
		return err
	}
	create, err := c.newBackupWriter(path)
	if err != nil {
		return err
	}
	if !force {
		if err := c.checkNewBackup(ctx, path); err != nil {
			return err
		}
	}
	c.enableProgress(false)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.acceptsNodes = true // an upgrade begins with a backup
	err = c.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) error {
		info, err := create(ctx, func(w io.Writer) (clusterapi.Snapshot, error) { return c.receiveSnapshot(ctx, a, w, cancel) })
		if err != nil {
			return err
		}
		return c.printResult(snapshotFacts(path, info), "%s: seq %d of cluster %s, %d bytes", path, info.Seq, info.ClusterID, info.Bytes)
	})
	if why := context.Cause(ctx); why != nil && err != nil {
		return &exitError{code: exitUnavailable, err: fmt.Errorf("save the backup: %w; try again, or use another node with --addr", why)}
	}
	return err
}

// checkNewBackup returns an error if the backup exists already, because it may be the only good one.
func (c *client) checkNewBackup(ctx context.Context, at string) error {
	_, err := os.Lstat(at)
	exists := err == nil
	if strings.HasPrefix(at, bucket.Scheme) {
		b, name, err := c.openBucket(at)
		if err != nil {
			return err
		}
		names, err := b.Names(ctx, name)
		if err != nil {
			return addSnapshotExitCode(err)
		}
		exists = slices.Contains(names, name)
	}
	if !exists {
		return nil
	}
	return &exitError{code: exitConflict, err: fmt.Errorf("FILE is %q: the file already exists; choose another name, or replace it with --force", bucket.Redact(at))}
}

// newBackupWriter returns a function that writes a backup to a file or a bucket.
func (c *client) newBackupWriter(location string) (create func(context.Context, func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error), err error) {
	bad := func(format string, args ...any) error {
		return &exitError{code: exitUsage, err: fmt.Errorf("FILE is %q: "+format, append([]any{bucket.Redact(location)}, args...)...)}
	}
	if strings.HasPrefix(location, bucket.Scheme) {
		b, name, err := c.openBucket(location)
		if err == nil && name == "" {
			err = bad("must be the name of a backup, without a / at the end")
		}
		return func(ctx context.Context, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error) {
			return b.Create(ctx, name, fill)
		}, err
	}
	if dir, err := os.Stat(filepath.Dir(location)); err != nil || !dir.IsDir() {
		return nil, bad("the directory %q does not exist", filepath.Dir(location))
	}
	if f, err := os.Stat(location); err == nil && !f.Mode().IsRegular() {
		return nil, bad("not a regular file")
	}
	return func(ctx context.Context, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error) {
		return backup.LimitStalls(backup.Directory(filepath.Dir(location))).Create(ctx, filepath.Base(location), fill)
	}, nil
}

// receiveSnapshot writes the content of a new backup to w. A large backup takes long, so the timeout applies to the wait
// for each piece, and not to w, which may be uploading a part. After the timeout, receiveSnapshot calls cancel, which
// must end ctx.
func (c *client) receiveSnapshot(ctx context.Context, a limpetv1.AdminClient, w io.Writer, cancel context.CancelCauseFunc) (clusterapi.Snapshot, error) {
	silence := time.AfterFunc(c.timeout, func() { cancel(fmt.Errorf("received no data for %s", c.timeout)) })
	defer silence.Stop()
	stream, err := a.SaveSnapshot(ctx, &limpetv1.SaveSnapshotRequest{})
	if err != nil {
		return clusterapi.Snapshot{}, err
	}
	for saved := int64(0); ; {
		c.progress.Set("saving the backup", saved, 0)
		silence.Reset(c.timeout)
		m, err := stream.Recv()
		silence.Stop()
		if errors.Is(err, io.EOF) {
			return clusterapi.Snapshot{}, errors.New("the node stopped before the backup was complete; try again")
		}
		if err != nil {
			return clusterapi.Snapshot{}, err
		}
		if _, err := w.Write(m.GetPiece()); err != nil {
			return clusterapi.Snapshot{}, fmt.Errorf("write the backup file: %w", err)
		}
		saved += int64(len(m.GetPiece()))
		if i := m.GetInfo(); i != nil {
			info := clusterapi.Snapshot{Level: int(i.GetLevel()), ClusterID: i.GetClusterId(), Seq: state.Seq(i.GetSeq()), Taken: time.UnixMilli(i.GetTakenMs()), Bytes: i.GetBytes()}
			copy(info.Sum[:], i.GetSha256())
			return info, nil
		}
	}
}

// snapshotFacts returns the header of a backup for programs.
func snapshotFacts(path string, info clusterapi.Snapshot) map[string]any {
	return map[string]any{
		"file": path, "cluster_id": info.ClusterID, "level": info.Level, "seq": uint64(info.Seq), "taken": info.Taken.UTC().Format(time.RFC3339),
		"bytes": info.Bytes, "sha256": fmt.Sprintf("%x", info.Sum),
	}
}

func (c *client) inspectSnapshot(ctx context.Context, path string) error {
	if err := c.checkOutput(); err != nil {
		return err
	}
	c.enableProgress(false)
	f, err := c.openBackup(ctx, path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	var s *state.State
	if err := c.checkBackupFile(ctx, path, f, func() (err error) {
		if s, err = f.State(state.Stamp{}, 0); err != nil {
			return err
		}
		return f.Values(s.ValuesID(), func(stream io.Reader) error { return valuestore.VerifyStream(s.ValuesID(), stream) })
	}); err != nil {
		return err
	}
	n := s.Counts()
	if c.isForPrograms() {
		facts := snapshotFacts(path, f.Snapshot)
		facts["live_runs"], facts["finished_runs"], facts["task_runs"] = n.LiveRuns, n.Runs-n.LiveRuns, n.TaskRuns
		facts["queued"], facts["parked"], facts["held"] = n.Queued, n.Parked, n.Held
		facts["pins"], facts["workers"], facts["workflows"], facts["requests"] = n.Pins, n.Workers, n.Workflows, s.CountStoredResults()
		facts["stored_keys"], facts["stored_timers"] = s.StoredTotal().Keys, s.StoredTotal().Timers
		return c.printValue(facts)
	}
	c.printLine("the backup is complete: %d bytes, sha256 %x\ncluster %s   level %d   seq %d   taken %s (%s ago)",
		f.Bytes, f.Sum, f.ClusterID, f.Level, f.Seq, f.Taken.UTC().Format(time.RFC3339), formatSeconds(time.Since(f.Taken).Seconds()))
	c.printLine("runs: %d unfinished, %d finished   tasks: %d queued, %d waiting for their worker, %d on workers   pins: %d   workers: %d   workflows: %d   request IDs: %d",
		n.LiveRuns, n.Runs-n.LiveRuns, n.Queued, n.Parked, n.Held, n.Pins, n.Workers, n.Workflows, s.CountStoredResults())
	if stored := s.StoredTotal(); stored.Keys > 0 {
		c.printLine("stored keys: %d, with %d timers; the backup contains their state unencrypted", stored.Keys, stored.Timers)
	}
	return nil
}

// checkBackupFile calls check, which reads f, and shows its progress. If ctx ends, it closes f to stop the reading.
func (c *client) checkBackupFile(ctx context.Context, path string, f *backup.File, check func() error) error {
	defer c.progress.Clear()
	defer context.AfterFunc(ctx, func() { _ = f.Close() })()
	step, pass, last := "checking the backup", 1, int64(0)
	f.OnRead = func(bytes int64) {
		if bytes < last {
			pass++
			step = fmt.Sprint("checking the backup, pass ", pass)
		}
		last = bytes
		c.progress.Set(step, bytes, f.Bytes)
	}
	switch err := check(); {
	case ctx.Err() != nil:
		return errInterrupted
	case err != nil:
		return addSnapshotExitCode(fmt.Errorf("%s: %w", path, err))
	}
	return nil
}

// addSnapshotExitCode adds an exit code to an error about a backup.
func addSnapshotExitCode(err error) error {
	switch {
	case errors.Is(err, os.ErrNotExist):
		return &exitError{code: exitNotFound, err: err}
	case errors.Is(err, state.ErrNewer):
		return &exitError{code: exitConflict, err: err}
	}
	return &exitError{code: exitFailure, err: err}
}

func newRestore(c *client) *cobra.Command {
	req := &limpetv1.RestoreSnapshotRequest{}
	cmd := &cobra.Command{
		Use: "restore FILE", Short: "Restore the cluster state from a backup",
		Long: `Restore the cluster state from a backup. All nodes then use the state in the file.

If the cluster is in use, or has tokens of its own, the command needs --yes, and everything that is not in the backup is deleted.

Tasks that were running when the backup was saved start again, on the same worker if their run is pinned. Tokens of the backup's
cluster become valid, also those created after the backup. All other tokens become invalid.` + bucketHelp,
		Args:        cobra.ExactArgs(1),
		Annotations: map[string]string{"replace": "--yes", "other_cluster": "--other-cluster", "sha256": "the backup with the checksum"},
		RunE:        func(cmd *cobra.Command, args []string) error { return c.restoreSnapshot(cmd.Context(), args[0], req) },
	}
	cmd.Flags().BoolVar(&req.Replace, "yes", false, "replace the state of a cluster that already has runs, workers or stored keys")
	cmd.Flags().BoolVar(&req.OtherCluster, "other-cluster", false, "with --yes, allow a backup of another cluster")
	return cmd
}

func (c *client) restoreSnapshot(ctx context.Context, path string, req *limpetv1.RestoreSnapshotRequest) error {
	if err := c.checkOutput(); err != nil {
		return err
	}
	c.enableProgress(false)
	f, err := c.openBackup(ctx, path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if !strings.HasPrefix(path, bucket.Scheme) { // a download is verified already
		if err := c.checkBackupFile(ctx, path, f, f.Verify); err != nil {
			return err
		}
	}
	leader, err := c.leaderClient(ctx)
	if err != nil {
		return err
	}
	hasBegun := false
	err = leader.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) error {
		if req.Sha256, err = c.uploadSnapshot(ctx, a, f); err != nil {
			return err
		}
		hasBegun = true
		res, err := c.restoreUploaded(ctx, a, req)
		if err != nil {
			return err
		}
		facts := map[string]any{"restored": path, "live_runs": res.GetLiveRuns(), "pins": res.GetPins(), "workers": res.GetWorkers(), "seq": res.GetSeq()}
		stored := ""
		if n := res.GetStoredKeys(); n > 0 {
			facts["stored_keys"], stored = n, fmt.Sprintf("%d stored keys, ", n)
		}
		return c.printResult(facts,
			"restored %s: %s%d unfinished runs, %d pins, %d workers. Only tokens of cluster %s are valid now. Within seconds, each node has a valid admin token in its data directory: %s",
			path, stored, res.GetLiveRuns(), res.GetPins(), res.GetWorkers(), f.ClusterID, c.adminTokenPath())
	})
	if err != nil && hasBegun && exitCodeOf(err) == exitUnavailable {
		return fmt.Errorf("the backup may have been restored, which `limpet audit` shows when the cluster answers again: %w", err)
	}
	return err
}

// restoreUploaded restores the uploaded backup, and shows meanwhile how the nodes receive its stored state.
func (c *client) restoreUploaded(ctx context.Context, a limpetv1.AdminClient, req *limpetv1.RestoreSnapshotRequest) (*limpetv1.RestoreSnapshotResponse, error) {
	if c.progress == nil {
		return a.RestoreSnapshot(ctx, req)
	}
	var polling sync.WaitGroup
	defer polling.Wait()
	pollCtx, stop := context.WithCancel(ctx)
	defer stop()
	polling.Go(func() {
		var st *limpetv1.GetClusterStatusResponse
		for {
			c.progress.Set(describeRestore(st))
			select {
			case <-pollCtx.Done():
				return
			case <-time.After(time.Second):
			}
			// Errors are normal, because the restore pauses the cluster, and can make the token invalid.
			st, _ = withinTimeout(pollCtx, c, a.GetClusterStatus, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
		}
	})
	return a.RestoreSnapshot(ctx, req)
}

// describeRestore returns the progress of the node that has the most stored state left to receive. st may be nil.
func describeRestore(st *limpetv1.GetClusterStatusResponse) (step string, done, total int64) {
	step = "restoring the backup"
	for _, n := range st.GetNodes() {
		if s := n.GetStorage(); s.GetExpectedBytes()-s.GetReceivedBytes() > total-done {
			step, done, total = n.GetName()+" is receiving the stored state", s.GetReceivedBytes(), s.GetExpectedBytes()
		}
	}
	return step, done, total
}

// adminTokenPath returns the name of the file with a node's admin token, with its directory if that is known.
func (c *client) adminTokenPath() string {
	const file = "admin.token"
	if _, from := c.findToken(); from == devTokenFile() {
		return filepath.Join(devcluster.DefaultDir, "node-1", file)
	}
	return file
}

// leaderClient returns a copy of the client that connects to the current leader.
func (c *client) leaderClient(ctx context.Context) (*client, error) {
	at := *c
	err := c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		st, err := a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
		if err != nil {
			return err
		}
		for _, n := range st.GetNodes() {
			if n.GetName() == st.GetLeader() && n.GetGrpc() != "" {
				at.addr = n.GetGrpc()
				return nil
			}
		}
		return &exitError{code: exitUnavailable, err: errors.New("the cluster has no leader at the moment; try again")}
	})
	return &at, err
}

// maxUploadPause is how long the leader may accept no data. Its disk can be busy for longer than the usual timeout.
const maxUploadPause = 2 * time.Minute

// uploadSnapshot sends a backup to a node, and returns the SHA-256 checksum that the node calculated. It returns an error
// if the node stops accepting data, or doesn't answer.
func (c *client) uploadSnapshot(ctx context.Context, a limpetv1.AdminClient, f *backup.File) ([]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var hasStalled atomic.Bool
	limit := max(c.timeout, maxUploadPause)
	silence := time.AfterFunc(limit, func() {
		hasStalled.Store(true)
		cancel()
	})
	defer silence.Stop()
	stream, err := a.UploadSnapshot(ctx)
	if err != nil {
		return nil, err
	}
	const pieceSize = 256 << 10
	piece := make([]byte, pieceSize)
	for from, done := f.Reader(), int64(0); err == nil; {
		c.progress.Set("uploading the backup", done, f.Bytes)
		var n int
		if n, err = io.ReadFull(from, piece); n > 0 {
			if sent := stream.Send(&limpetv1.UploadSnapshotRequest{Piece: piece[:n]}); sent != nil {
				break // CloseAndRecv returns the reason
			}
			done += int64(n)
			silence.Reset(limit)
		}
	}
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, fmt.Errorf("read the backup: %w", err)
	}
	c.progress.Set("the leader is checking the backup", 0, 0)
	silence.Reset(limit)
	res, err := stream.CloseAndRecv()
	if err != nil && hasStalled.Load() {
		return nil, &exitError{code: exitUnavailable, err: fmt.Errorf("upload the backup: no progress for %s; the cluster is unchanged, so run the command again", limit)}
	}
	return res.GetInfo().GetSha256(), err
}

// openBucket opens the bucket at location, which is an argument of the command line. It also returns the name of the
// backup in location, or "" for the newest backup.
func (c *client) openBucket(location string) (*bucket.Bucket, string, error) {
	b, err := bucket.Open(bucket.Config{Location: location, Getenv: os.Getenv, OnRetry: func(err error) {
		c.warn("a request to the bucket failed, retrying: " + input.Line(err.Error()))
	}})
	if err != nil {
		return nil, "", &exitError{code: exitUsage, err: errors.New("FILE is \"" + bucket.Redact(location) + "\": " + err.Error())}
	}
	b, name := b.Split()
	return b, name, nil
}

// openBackup opens a backup. The parameter at is the path of a file, or a URL that begins with s3:// for a backup in a
// bucket.
func (c *client) openBackup(ctx context.Context, at string) (*backup.File, error) {
	if !strings.HasPrefix(at, bucket.Scheme) {
		f, err := backup.Open(at)
		if err != nil {
			return nil, addSnapshotExitCode(err)
		}
		return f, nil
	}
	b, name, err := c.openBucket(at)
	if err != nil {
		return nil, err
	}
	defer c.progress.Clear()
	f, err := b.Fetch(ctx, name, func(done, total int64) {
		if done == total {
			c.progress.Set("checking the download", 0, 0)
		} else {
			c.progress.Set("downloading the backup", done, total)
		}
	})
	if err != nil {
		return nil, addSnapshotExitCode(err)
	}
	return f, nil
}
