package lab

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
)

// node is a node of the tested cluster. Its host has the same name.
type node struct {
	name   string
	number int    // from 0
	dir    string // data directory
	grpc   string // address of the gRPC port
	conn   *grpc.ClientConn

	mu      sync.Mutex
	process *devcluster.Process
}

// clockFile and diskFile return the paths of the files with which the lab controls the clock and the disk of a node,
// see [Clock] and [Disk]. These files are next to the node's data directory.
func (n *node) clockFile() string { return n.dir + ".clock" }
func (n *node) diskFile() string  { return n.dir + ".disk" }

const (
	// snapshotEntries is the number of log entries between two snapshots. It is small, so that nodes also write and
	// install snapshots when the lab runs for a short time.
	snapshotEntries = 256
	// diskMiB is the size of a node's disk if the lab can fill it.
	diskMiB = 256
	// maxAnswer limits the size of a node's answers in bytes. Lists of many workers exceed gRPC's default limit.
	maxAnswer = 64 << 20
)

// addNodes prepares the nodes without starting them.
func (l *Lab) addNodes() error {
	l.cluster = &devcluster.Cluster{
		Dir: filepath.Join(l.dir, "nodes"), LogDir: l.dir, Base: devcluster.TestPort(), Nodes: l.cfg.Nodes, Program: l.cfg.Bin, NoFaults: true, Flags: l.nodeFlags,
	}
	if l.cfg.Insecure {
		l.cluster.Settings = []string{"LIMPET_INSECURE=true"}
	} else {
		l.cluster.TLS = devcluster.WithTLS
	}
	for i := range l.cfg.Nodes {
		addr, err := l.hostNetwork.join(l.cluster.Name(i))
		if err != nil {
			return err
		}
		if l.links != nil {
			l.cluster.Hosts, l.cluster.Wrap = append(l.cluster.Hosts, addr), l.hostNetwork.command
		}
	}
	if _, err := l.cluster.Prepare(false); err != nil {
		return fmt.Errorf("prepare the nodes: %w", err)
	}
	secure, err := l.cluster.TLSConfig()
	if err != nil {
		return fmt.Errorf("prepare the nodes: %w", err)
	}
	l.tls = secure
	for i := range l.cfg.Nodes {
		name := l.cluster.Name(i)
		n := &node{name: name, number: i, dir: l.cluster.Path(name), grpc: l.cluster.GRPC(i)}
		if l.links != nil && l.controlsDisks() {
			if err := mountSmallDisk(n.dir, diskMiB); err != nil {
				return err
			}
		}
		if n.conn, err = grpc.NewClient(n.grpc, grpc.WithTransportCredentials(tlsfiles.Credentials(l.tls)), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxAnswer))); err != nil {
			return fmt.Errorf("connect to %s: %w", name, err)
		}
		l.nodes = append(l.nodes, n)
	}
	return nil
}

// controlsDisks reports whether the nodes have disk faults, frequent snapshots and journals. Among the measured scenarios, only the
// stored class needs them, because its values are on the disks.
func (l *Lab) controlsDisks() bool { return l.scenario.measure == nil || l.cfg.Class == storedKind }

// nodeFlags returns the flags that the lab adds for node n. Apart from [Lab.controlsDisks] and [Lab.findParkingProgram], nodes
// of measured scenarios have the default settings.
func (l *Lab) nodeFlags(n int) []string {
	flags, dir := []string{"--log-format", "json"}, l.cluster.Path(l.cluster.Name(n))
	if l.controlsDisks() {
		flags = append(flags, "--lab-disk-faults", dir+".disk", "--lab-snapshot-entries", strconv.Itoa(snapshotEntries), "--lab-journal", l.journalDir())
	}
	if l.parksSoon() && cmp.Or(l.cluster.Programs[n], l.cfg.Bin) == l.parkingProgram {
		flags = append(flags, parkAfterFlag, parkAfter.String())
	}
	if l.scenario.measure == nil {
		flags = append(flags, "--raft-timeout", l.cfg.RaftTimeout.String(), "--lab-clock-offset", dir+".clock")
	}
	return flags
}

// clientTLS returns the TLS configuration for clients in this process, or nil without TLS.
func (l *Lab) clientTLS() *tls.Config {
	if l.tls == nil {
		return nil
	}
	return l.tls()
}

// clientEnv returns the environment variables that tell worker programs whether the nodes use TLS.
func (l *Lab) clientEnv() []string {
	if l.tls == nil {
		return []string{"LIMPET_TLS=false", "HATCHET_CLIENT_TLS_STRATEGY=none"}
	}
	return []string{"LIMPET_TLS=true", "LIMPET_TLS_CA=" + l.cluster.Path("tls", "ca.crt")}
}

// startNode starts a node. It does nothing if the node is running.
func (l *Lab) startNode(n *node) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.process.Running() {
		return nil
	}
	p, err := l.cluster.Launch(n.number)
	if err != nil {
		return err
	}
	n.process = p
	l.history.Add(history.Event{Kind: history.NodeStart, Node: n.name})
	go func() {
		<-p.Done()
		e := history.Event{Kind: history.NodeStop, Node: n.name, Detail: describeExit(p.ExitCode())}
		if s := p.StopSignal(); s != 0 {
			e.Cause = s.String()
		}
		l.history.Add(e)
	}()
	return nil
}

// failureExitCode is the exit code of a program that failed.
const failureExitCode = 1

// describeExit returns the text for an exit code in the history.
func describeExit(code int) string { return "exit " + strconv.Itoa(code) }

// nodeProcess returns the process of the node. It may have ended, and it is nil before the first start.
func (n *node) nodeProcess() *devcluster.Process {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.process
}

func (n *node) isRunning() bool { return n.nodeProcess().Running() }

func (n *node) signal(s syscall.Signal) { n.nodeProcess().Signal(s) }

// kill kills the node, and waits until its process has ended.
func (n *node) kill() { n.nodeProcess().Kill() }

// shutDown stops the node with SIGTERM, and waits until its process has ended. If this takes more than 15 seconds,
// shutDown kills the node and returns an error.
func (n *node) shutDown() error {
	const patience = 15 * time.Second
	if err := n.nodeProcess().Stop(syscall.SIGTERM, patience); err != nil {
		return fmt.Errorf("stop %s: %w", n.name, err)
	}
	return nil
}

func (n *node) admin() limpetv1.AdminClient { return limpetv1.NewAdminClient(n.conn) }

func (l *Lab) asAdmin(ctx context.Context) context.Context { return withToken(ctx, l.token) }

func withToken(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "bearer "+token)
}

// awaitNode waits until a node answers calls.
func (l *Lab) awaitNode(ctx context.Context, n *node) error {
	const patience = 60 * time.Second
	return waitUntil(ctx, patience, n.name+" to serve", func() bool {
		one, cancel := context.WithTimeout(l.asAdmin(ctx), time.Second)
		defer cancel()
		_, err := n.admin().ListPins(one, &limpetv1.ListPinsRequest{Limit: 1})
		return err == nil
	})
}

// callAnyNode calls one node after the other, until a node answers without an error or patience has passed.
func (l *Lab) callAnyNode(ctx context.Context, patience time.Duration, call func(context.Context, limpetv1.AdminClient) error) error {
	ctx, cancel := context.WithTimeout(l.asAdmin(ctx), patience)
	defer cancel()
	for i := 0; ; i++ {
		one, done := context.WithTimeout(ctx, 2*time.Second)
		err := call(one, l.nodes[i%len(l.nodes)].admin())
		done()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if sleep(ctx, pollInterval) != nil {
			return err
		}
	}
}

// leader returns the node that more than half of the nodes name as the leader. If there is no such node, it waits for
// up to 30 seconds.
func (l *Lab) leader(ctx context.Context) (*node, error) {
	const patience = 30 * time.Second
	var found *node
	err := waitUntil(ctx, patience, "a leader", func() bool {
		votes := map[string]int{}
		for _, n := range l.nodes {
			if !n.isRunning() {
				continue
			}
			one, cancel := context.WithTimeout(l.asAdmin(ctx), time.Second)
			st, err := n.admin().GetClusterStatus(one, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
			cancel()
			if err == nil {
				votes[st.GetLeader()]++
			}
		}
		for _, n := range l.nodes {
			if votes[n.name] > len(l.nodes)/2 && n.isRunning() {
				found = n
				return true
			}
		}
		return false
	})
	return found, err
}

// followers returns all nodes except for the leader.
func (l *Lab) followers(leader *node) (out []*node) {
	for _, n := range l.nodes {
		if n != leader {
			out = append(out, n)
		}
	}
	return out
}

func writeFile(file, text string) error {
	if err := files.WriteAtomically(file, []byte(text)); err != nil {
		return fmt.Errorf("write %s: %w", file, err)
	}
	return nil
}
