// Command record writes the data of a release, which all later builds must open: the data directories of three nodes, the
// disk of their workers, a backup and a file of the history. `make record-release` runs it in the commit of the release.
//
// A cluster gets four rounds of the same work, so that each kind of object is in each place:
//
//	round 1   its finished runs are in the history, and everything else is in the snapshots
//	round 2   in the snapshots
//	round 3   in the log of all nodes
//	round 4   in the log of two nodes, because the third one was killed
//
// The file expected.json in the archive lists what the release answered about its data before its nodes were killed.
// TestDataOfEarlierReleasesIsComplete in package cluster compares it with today's build, and TestFoldersOfReleasesReturn
// opens the folders. If a release stores a new kind of object, add it to work.go, to expected.go and to these tests.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

const (
	nodes = 3
	// patience only ends a recording that hangs.
	patience = 10 * time.Minute
	// historyDelay is a little longer than the lowest value of the setting memory-age.
	historyDelay = 65 * time.Second
)

func main() {
	program := flag.String("program", "bin/limpet", "`path` of the release's program")
	version := flag.String("version", "", "`version` of the release, such as 0.2.0")
	root := flag.String("into", ".", "top `directory` of the repository that gets the files")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := record(ctx, *program, *version, *root)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "record:", err)
		os.Exit(1)
	}
}

// recording is a running cluster of the release, with the clients that fill it.
type recording struct {
	cluster *devcluster.Cluster
	token   string
	conn    *grpc.ClientConn // to the first node, which is killed last
	admin   limpetv1.AdminClient
	sdk     *limpet.Client
	// expected collects the data that the work has sent, and later the answers of the cluster.
	expected *expected
}

// record fills a new cluster, and writes its data into the testdata directories below root.
func record(ctx context.Context, program, version, root string) error {
	if version == "" {
		return errors.New("-version is empty: must be the version of the release, such as 0.2.0")
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	dir, err := os.MkdirTemp("", "limpet-record-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	r := &recording{expected: newExpected(), cluster: &devcluster.Cluster{
		Dir: filepath.Join(dir, "nodes"), LogDir: dir, Base: devcluster.TestPort(), Nodes: nodes, Program: program, Browsers: true,
		Settings: []string{"LIMPET_RAFT_TIMEOUT=1s"}, Flags: func(int) []string { return []string{"--lab-snapshot-entries", "64"} },
		ParkAfter: 100 * time.Millisecond,
	}}
	if _, err := r.cluster.Prepare(false); err != nil {
		return err
	}
	defer r.cluster.Stop()
	if err := r.start(ctx); err != nil {
		return err
	}
	defer func() { _, _ = r.conn.Close(), r.sdk.Close() }()
	backup := filepath.Join(dir, "backup")
	if err := r.fill(ctx, backup); err != nil {
		return err
	}
	return r.writeFiles(root, version, backup)
}

// start starts the nodes, and connects the clients.
func (r *recording) start(ctx context.Context) error {
	formed, err := r.cluster.Start(ctx)
	if err != nil {
		return err
	}
	r.token = formed.Token
	if r.conn, err = grpc.NewClient(r.cluster.GRPC(0), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true))); err != nil {
		return err
	}
	r.admin = limpetv1.NewAdminClient(r.conn)
	r.sdk, err = limpet.New(limpet.WithToken(r.token), limpet.WithEndpoints(r.cluster.GRPC(0), r.cluster.GRPC(1), r.cluster.GRPC(2)),
		limpet.WithoutTLS(), limpet.WithLogger(slog.New(slog.DiscardHandler)))
	return err
}

// fill does the four rounds of work, saves a backup at the given path, and kills the nodes.
func (r *recording) fill(ctx context.Context, backup string) error {
	w := newWork(r)
	if err := w.restoreAbsentWorker(ctx, backup); err != nil {
		return err
	}
	stopWorkers, err := w.startWorkers(ctx)
	if err != nil {
		return err
	}
	defer stopWorkers()
	round := func(n int) step { return func(ctx context.Context) error { return w.doRound(ctx, n) } }
	return inOrder(ctx,
		r.command("settings", "set", "memory-age=1m"), w.setUp, round(1), pause(historyDelay),
		r.command("settings", "set", "memory-age=24h"), w.retryFromHistory, round(2), r.awaitSnapshots, r.restartWithoutSnapshots,
		round(3), r.kill(2), round(4),
		func(ctx context.Context) error { return r.saveBackup(ctx, backup) },
		r.kill(1), r.kill(0))
}

// step is a part of the recording.
type step = func(context.Context) error

// inOrder takes the steps until one fails.
func inOrder(ctx context.Context, steps ...step) error {
	for _, take := range steps {
		if err := take(ctx); err != nil {
			return err
		}
	}
	return nil
}

func pause(d time.Duration) step {
	return func(ctx context.Context) error {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(d):
			return nil
		}
	}
}

// waitFor repeats isDone until it returns true. It ignores errors, because nodes restart, but reports the last one.
func waitFor(ctx context.Context, what string, isDone func() (bool, error)) error {
	var last error
	for pause(50*time.Millisecond)(ctx) == nil {
		done, err := isDone()
		if done && err == nil {
			return nil
		}
		if ctx.Err() == nil {
			last = err
		}
	}
	return fmt.Errorf("wait for %s: %w", what, errors.Join(ctx.Err(), last))
}

func (r *recording) withToken(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+r.token)
}

// command returns a step that runs a command of the release.
func (r *recording) command(args ...string) step { return r.commandWithInput("", args...) }

func (r *recording) commandWithInput(input string, args ...string) step {
	return func(ctx context.Context) error {
		cmd := exec.CommandContext(ctx, r.cluster.Program, args...)
		cmd.Env, cmd.Stdin = []string{"LIMPET_ADDR=" + r.cluster.HostPort(), "LIMPET_TOKEN=" + r.token}, strings.NewReader(input)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("limpet %s: %w: %s", strings.Join(args, " "), err, out)
		}
		return nil
	}
}

// kill returns a step that kills node n. It first moves the leadership away, so that no call meets an election.
func (r *recording) kill(n int) step {
	return func(ctx context.Context) error {
		if leader, err := r.cluster.Leader(ctx); n == nodes-1 && err == nil && leader == r.cluster.Name(n) {
			if err := r.command("cluster", "transfer-leader")(ctx); err != nil {
				return err
			}
		}
		_, err := r.cluster.Kill(ctx, r.cluster.Name(n))
		return err
	}
}

// firstNode returns the status of the first node, and the level of the cluster.
func (r *recording) firstNode(ctx context.Context) (node *limpetv1.NodeInfo, level int32, err error) {
	status, err := r.admin.GetClusterStatus(r.withToken(ctx), &limpetv1.GetClusterStatusRequest{})
	for _, node := range status.GetNodes() {
		if node.GetName() == r.cluster.Name(0) {
			return node, status.GetLevel(), nil
		}
	}
	return nil, 0, errors.Join(errors.New("the status of the first node is unknown"), err)
}

// awaitSnapshots adds log entries until each node has a snapshot with all work so far.
func (r *recording) awaitSnapshots(ctx context.Context) error {
	node, _, err := r.firstNode(ctx)
	if err != nil {
		return err
	}
	return waitFor(ctx, "snapshots", func() (bool, error) {
		for n := range nodes {
			if r.newestSnapshot(n) < node.GetApplied() {
				return false, r.sdk.Push(ctx, "filler", struct{}{})
			}
		}
		return true, nil
	})
}

// newestSnapshot returns the log index of the newest complete snapshot of node n, or 0.
func (r *recording) newestSnapshot(n int) (index uint64) {
	entries, _ := os.ReadDir(r.cluster.Path(r.cluster.Name(n), "snapshots")) // it doesn't exist before the first snapshot
	for _, e := range entries {
		if parts := strings.Split(e.Name(), "-"); len(parts) == 3 && filepath.Ext(e.Name()) == "" { // TERM-INDEX-TIME
			own, _ := strconv.ParseUint(parts[1], 10, 64)
			index = max(index, own)
		}
	}
	return index
}

// restartWithoutSnapshots restarts the nodes with their usual settings for snapshots, so that all further work stays in the log.
func (r *recording) restartWithoutSnapshots(ctx context.Context) error {
	r.cluster.Flags = nil
	for n := range nodes {
		if _, err := r.cluster.End(ctx, r.cluster.Name(n)); err != nil {
			return err
		}
		if err := errors.Join(r.cluster.AwaitEnd(ctx, n), r.cluster.StartNode(n)); err != nil {
			return err
		}
		if _, err := r.cluster.AwaitFormed(ctx); err != nil {
			return err
		}
	}
	return nil
}

// saveBackup asks the cluster about its data, and saves a backup. It repeats both until nothing has changed the state
// meanwhile, except for the record of the backup in the audit log.
func (r *recording) saveBackup(ctx context.Context, path string) error {
	return waitFor(ctx, "a backup of a quiet cluster", func() (bool, error) {
		before, level, err := r.firstNode(ctx)
		if err != nil {
			return false, err
		}
		if err := inOrder(ctx, pause(time.Second), r.askAboutData, r.command("snapshot", "save", "--force", path)); err != nil {
			return false, err
		}
		after, _, err := r.firstNode(ctx)
		r.expected.Level, r.expected.StateHash, r.expected.Stopped = level, after.GetStateHash(), time.Now().UTC().Truncate(time.Second)
		return after.GetSeq() == before.GetSeq()+1 && after.GetStateHash() != "", err
	})
}
