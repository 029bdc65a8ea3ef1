package devcluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

// Start starts all nodes, and waits until they have formed a cluster. The caller must have called [Cluster.Prepare],
// and must call [Cluster.Stop], also after an error.
func (d *Cluster) Start(ctx context.Context) (Formed, error) {
	for n := range d.Nodes {
		if err := d.StartNode(n); err != nil {
			return Formed{}, err
		}
	}
	return d.AwaitFormed(ctx)
}

// StartNode starts node n as a child that ends with this process.
func (d *Cluster) StartNode(n int) error {
	_, err := d.Launch(n)
	return err
}

// Launch is like StartNode, and returns the process.
func (d *Cluster) Launch(n int) (*Process, error) { return d.startChild(d.node(n)) }

// PID returns the process id of node n, or 0 if the node is not running.
func (d *Cluster) PID(n int) int { return d.pid(d.node(n)) }

// Signal sends a signal to node n.
func (d *Cluster) Signal(n int, s syscall.Signal) error { return d.signal(d.node(n), s) }

// AwaitEnd waits up to 10 seconds until the process of node n has ended.
func (d *Cluster) AwaitEnd(ctx context.Context, n int) error { return d.awaitEnd(ctx, d.node(n)) }

// Running reports whether at least one node is running.
func (d *Cluster) Running() bool {
	for n := range d.Nodes {
		if d.PID(n) != 0 {
			return true
		}
	}
	return false
}

// StartAgain starts node n of a cluster that another process may have started. The node continues when this process
// ends. StartAgain waits up to 3 seconds until the node is ready. Otherwise, the note describes the reason, for example
// that too few nodes are running.
func (d *Cluster) StartAgain(ctx context.Context, n int) (note string, err error) {
	if pid := d.PID(n); pid != 0 {
		return "", newErrorf(Conflict, "%s is already running as process %d", d.Name(n), pid)
	}
	p, err := d.spawn(d.node(n), true)
	if err != nil {
		return "", err
	}
	return d.awaitNode(ctx, n, p)
}

// awaitNode waits until node n is ready. See [Cluster.StartAgain].
func (d *Cluster) awaitNode(ctx context.Context, n int, p *Process) (note string, err error) {
	const patience, poll = 3 * time.Second, 50 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tick := time.NewTicker(poll)
	defer tick.Stop()
	client, err := d.httpClient()
	if err != nil {
		return "", err
	}
	why := "it does not answer"
	for {
		select {
		case <-p.Done():
			return "", fmt.Errorf("%s exited while starting (%s); the end of its log:\n%s", d.Name(n), p.describeEnd(), logTail(d.logFile(d.Name(n))))
		case <-ctx.Done(): // also after Ctrl-C, because the node continues
			return fmt.Sprintf("%s is not ready yet: %s; its log is %s", d.Name(n), why, d.logFile(d.Name(n))), nil
		case <-tick.C:
			serves, text := d.readyz(ctx, client, n)
			if serves {
				return "", nil
			}
			if text != "" {
				why = text
			}
		}
	}
}

// readyz reports whether a node is ready. If the node is not ready, why is the reason. It is "" if the node doesn't
// answer.
func (d *Cluster) readyz(ctx context.Context, client *http.Client, n int) (serves bool, why string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, d.HTTP(n)+"/readyz", nil)
	if err != nil {
		return false, ""
	}
	res, err := client.Do(req)
	if err != nil {
		return false, ""
	}
	defer func() { _ = res.Body.Close() }()
	const most = 1 << 12
	text, err := io.ReadAll(io.LimitReader(res.Body, most))
	if err != nil {
		return false, ""
	}
	return res.StatusCode == http.StatusOK, strings.TrimSpace(string(text))
}

// httpClient returns a client for the HTTP ports of the nodes.
func (d *Cluster) httpClient() (*http.Client, error) {
	secure, err := d.TLSConfig()
	if err != nil {
		return nil, err
	}
	return &http.Client{Transport: tlsfiles.Transport(secure)}, nil
}

// Formed describes a cluster whose nodes have found each other: an admin token and the name of the leader.
type Formed struct{ Token, Leader string }

// AwaitFormed waits up to a minute until every node is ready and knows the leader.
func (d *Cluster) AwaitFormed(ctx context.Context) (Formed, error) {
	const patience, poll = 60 * time.Second, 25 * time.Millisecond
	called := ctx
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tick := time.NewTicker(poll)
	defer tick.Stop()
	for {
		select {
		case <-called.Done():
			return Formed{}, context.Cause(called)
		case <-ctx.Done():
			return Formed{}, fmt.Errorf("the nodes did not form a cluster; their logs are %s", d.logFile("node-*"))
		case e := <-d.Exits():
			if readValue(d.pidFile(e.Name)) != strconv.Itoa(e.pid) {
				continue // this process was killed earlier, and the node has been started again
			}
			return Formed{}, fmt.Errorf("%s exited while starting (%s); the end of its log:\n%s", e.Name, e.How, logTail(d.logFile(e.Name)))
		case <-tick.C:
			if r, ok := d.checkFormed(ctx); ok {
				return r, nil
			}
		}
	}
}

func (d *Cluster) checkFormed(ctx context.Context) (Formed, bool) {
	token := ""
	for n := range d.Nodes {
		if token = readValue(d.Path(d.Name(n), "admin.token")); token == "" {
			return Formed{}, false
		}
	}
	leader := ""
	for n := range d.Nodes {
		// A node that has waited long for its first leader knows the leader a moment before it accepts streams.
		if leader = d.leaderKnownTo(ctx, n, token); leader == "" || !d.isReady(ctx, n) {
			return Formed{}, false
		}
	}
	return Formed{token, leader}, true
}

// isReady reports whether node n answers within two seconds that it is ready.
func (d *Cluster) isReady(ctx context.Context, n int) bool {
	client, err := d.httpClient()
	if err != nil {
		return false
	}
	defer client.CloseIdleConnections()
	const patience = 2 * time.Second
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	serves, _ := d.readyz(ctx, client, n)
	return serves
}

// Leader returns the name of the leader. During an election, it waits up to 20 seconds.
func (d *Cluster) Leader(ctx context.Context) (string, error) {
	const patience, poll = 20 * time.Second, 20 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tick := time.NewTicker(poll)
	defer tick.Stop()
	for {
		for n := range d.Nodes {
			token := readValue(d.Path(d.Name(n), "admin.token"))
			// For some time after the leader was killed, the other nodes still report it as the leader.
			if name := d.leaderKnownTo(ctx, n, token); name != "" && d.isNodeRunning(name) {
				return name, nil
			}
		}
		select {
		case <-ctx.Done():
			return "", errors.Join(errors.New("the cluster has no leader: check that most of its nodes are running"), context.Cause(ctx))
		case <-tick.C:
		}
	}
}

// isNodeRunning reports whether the node with this name is running.
func (d *Cluster) isNodeRunning(name string) bool {
	for n := range d.Nodes {
		if d.Name(n) == name {
			return d.PID(n) != 0
		}
	}
	return false
}

// leaderKnownTo asks node n which node is the leader. It returns "" if node n knows none or doesn't answer.
func (d *Cluster) leaderKnownTo(ctx context.Context, n int, token string) (leader string) {
	if d.PID(n) == 0 {
		return ""
	}
	_ = d.callAdmin(ctx, n, token, func(ctx context.Context, c limpetv1.AdminClient) error {
		st, err := c.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
		leader = st.GetLeader()
		return err
	})
	return leader
}

// Problems returns the problems of workflows and classes, or nil if no node answers.
func (d *Cluster) Problems(ctx context.Context, token string) (problems []*limpetv1.WorkflowProblem) {
	for n := range d.Nodes {
		err := d.callAdmin(ctx, n, token, func(ctx context.Context, c limpetv1.AdminClient) error {
			st, err := c.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{WithProblems: true, WithoutHashes: true})
			problems = st.GetProblems()
			return err
		})
		if err == nil {
			break
		}
	}
	return problems
}

// callAdmin calls the API for operators at node n.
func (d *Cluster) callAdmin(ctx context.Context, n int, token string, call func(context.Context, limpetv1.AdminClient) error) error {
	secure, err := d.TLSConfig()
	if err != nil {
		return err
	}
	conn, err := grpc.NewClient(d.GRPC(n), grpc.WithTransportCredentials(tlsfiles.Credentials(secure)))
	if err != nil {
		return fmt.Errorf("connect to %s: %w", d.Name(n), err)
	}
	defer func() { _ = conn.Close() }()
	const patience = 2 * time.Second
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, "authorization", "bearer "+token), patience)
	defer cancel()
	return call(ctx, limpetv1.NewAdminClient(conn))
}

// Stop stops all nodes, also those that another process has started. It kills nodes that need more than 15 seconds.
func (d *Cluster) Stop() {
	for n := range d.Nodes {
		_ = d.Signal(n, syscall.SIGTERM)
		_ = d.Signal(n, thawSignal) // a frozen node gets the signal only after this
	}
	const patience, poll = 15 * time.Second, 20 * time.Millisecond
	for end := time.Now().Add(patience); d.Running() && time.Now().Before(end); {
		time.Sleep(poll)
	}
	for n := range d.Nodes {
		_ = d.Signal(n, syscall.SIGKILL)
		_ = os.Remove(d.pidFile(d.Name(n)))
	}
}

// Remove removes the cluster's directory.
func (d *Cluster) Remove() error {
	if err := workerdisk.RemoveTree(d.Dir); err != nil { // the folders of keys can have read-only directories
		return fmt.Errorf("remove the data of the cluster: %w", err)
	}
	return nil
}

// LoginLink returns a link that opens the dashboard of node n without a password. It works once, within 10 minutes, on
// this machine.
func (d *Cluster) LoginLink(ctx context.Context, n int, token string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, d.HTTP(n)+"/ui/link", http.NoBody)
	if err != nil {
		return "", fmt.Errorf("create a login link: %w", err)
	}
	req.Header.Set("Authorization", "Bearer "+token)
	client, err := d.httpClient()
	if err != nil {
		return "", err
	}
	res, err := client.Do(req)
	if err != nil {
		return "", fmt.Errorf("create a login link: %w", err)
	}
	defer func() { _ = res.Body.Close() }()
	const most = 1 << 12
	text, err := io.ReadAll(io.LimitReader(res.Body, most))
	var link struct{ Path string }
	if err == nil {
		err = json.Unmarshal(text, &link)
	}
	if err != nil || link.Path == "" {
		return "", fmt.Errorf("create a login link: %s returned %s %s", d.Name(n), res.Status, text)
	}
	return d.HTTP(n) + link.Path, nil
}
