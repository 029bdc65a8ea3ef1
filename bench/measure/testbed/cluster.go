package testbed

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// Nodes is the default size of a cluster.
const Nodes = 3

// Cluster is a running cluster of the measured program.
type Cluster struct {
	*devcluster.Cluster

	AdminToken string
	site       *Site
	workers    int // number of started workers
}

// StartCluster starts the nodes. In d, the caller sets only the options that differ from the defaults.
func (s *Site) StartCluster(ctx context.Context, d *devcluster.Cluster) (*Cluster, error) {
	d.Dir, d.LogDir, d.Base = filepath.Join(s.Dir, "cluster"), s.Dir, devcluster.TestPort()
	d.Nodes, d.Program, d.NoFaults = cmp.Or(d.Nodes, Nodes), cmp.Or(d.Program, Program()), true
	if _, err := d.Prepare(false); err != nil {
		return nil, err
	}
	s.AtClose(func() {
		for n := range d.Nodes {
			_ = d.Signal(n, syscall.SIGKILL) // an orderly stop takes longer, and the data is deleted anyway
		}
		d.Stop()
	})
	if d.Balanced {
		if err := d.Balance(ctx); err != nil {
			return nil, err
		}
	}
	formed, err := d.Start(ctx)
	return &Cluster{Cluster: d, AdminToken: formed.Token, site: s}, err
}

// RunWithCluster is like [Run], and starts a cluster first.
func RunWithCluster(ctx context.Context, d *devcluster.Cluster, measure func(context.Context, *Cluster) error) error {
	return Run(ctx, func(ctx context.Context, s *Site) error {
		c, err := s.StartCluster(ctx, d)
		if err != nil {
			return err
		}
		return measure(ctx, c)
	})
}

// Site returns the site of the cluster.
func (c *Cluster) Site() *Site { return c.site }

// Addresses returns the gRPC addresses of all nodes.
func (c *Cluster) Addresses() (addresses []string) {
	for n := range c.Nodes {
		addresses = append(addresses, c.GRPC(n))
	}
	return addresses
}

// LeaderIndex returns the index of the leader. During an election, it waits.
func (c *Cluster) LeaderIndex(ctx context.Context) (int, error) {
	name, err := c.Leader(ctx)
	return slices.IndexFunc(c.Members(), func(m devcluster.Member) bool { return m.Name == name }), err
}

// NewClient returns a client of the Go SDK, which the site closes.
func (c *Cluster) NewClient() (*limpet.Client, error) {
	client, err := limpet.New(limpet.WithToken(c.AdminToken), limpet.WithEndpoints(c.Addresses()...))
	if err == nil {
		c.site.AtClose(func() { _ = client.Close() })
	}
	return client, err
}

// Command runs the measured program as an admin of the cluster, and returns its output.
func (c *Cluster) Command(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, c.Program, args...)
	cmd.Env = append(os.Environ(), "LIMPET_TOKEN="+c.AdminToken, "LIMPET_ADDR="+strings.Join(c.Addresses(), ","))
	return Output(cmd)
}

// Output runs a command, and returns its standard output without spaces around it. An error contains the command's messages.
func Output(cmd *exec.Cmd) (string, error) {
	var messages bytes.Buffer
	cmd.Stderr = &messages
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", cmd, err, &messages)
	}
	return strings.TrimSpace(string(out)), nil
}

// LibraryEnv returns the environment variables with which workers and callers use the cluster, the libraries of the work
// tree, and the measured program as their companion.
func (c *Cluster) LibraryEnv() []string {
	return append(c.Env(c.AdminToken), "HATCHET_CLIENT_HOST_PORT="+c.HostPort(), "PYTHONPATH="+Abs("sdk/python"), "LIMPET_BIN="+c.Program)
}

// Worker is a worker that has connected.
type Worker struct {
	*devcluster.Process

	ID, Name string // Name is the name of its log
}

// StartWorker starts a worker with more environment variables, and waits until it has connected.
func (c *Cluster) StartWorker(ctx context.Context, env []string, args ...string) (*Worker, error) {
	known, err := c.connectedWorkers(ctx)
	if err != nil {
		return nil, err
	}
	c.workers++
	w := &Worker{Name: fmt.Sprint("worker-", c.workers)}
	if w.Process, err = c.site.Start(w.Name, append(c.LibraryEnv(), env...), args...); err != nil {
		return nil, err
	}
	for end := time.Now().Add(2 * time.Minute); w.Running() && time.Now().Before(end); Sleep(ctx, 100*time.Millisecond) {
		connected, err := c.connectedWorkers(ctx)
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(connected, func(id string) bool { return !slices.Contains(known, id) }); i >= 0 {
			w.ID = connected[i]
			return w, nil
		}
	}
	return nil, fmt.Errorf("%s has not connected", w.Name)
}

func (c *Cluster) connectedWorkers(ctx context.Context) (ids []string, err error) {
	out, err := c.Command(ctx, "worker", "list", "-o", "json")
	if err != nil {
		return nil, err
	}
	var workers []struct {
		ID      string `json:"id"`
		Lease   string `json:"lease"`
		Session any    `json:"session"`
	}
	err = json.Unmarshal([]byte(out), &workers)
	for _, w := range workers {
		hasSession := w.Session != nil && w.Session != "" && w.Session != false
		if hasSession && w.Lease != "lost" {
			ids = append(ids, w.ID)
		}
	}
	return ids, err
}

// Caller is a process that calls the cluster with the library of another language. For each request, it reads a line
// `[NAME, ARGUMENT, ...]`, and prints a line `answer JSON`. Its other lines are the log of its SDK.
type Caller struct {
	requests io.Writer
	answers  *bufio.Reader
}

// StartCaller starts a caller, which runs until ctx ends.
func (c *Cluster) StartCaller(ctx context.Context, args ...string) (*Caller, error) {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env, cmd.Stderr = append(os.Environ(), c.LibraryEnv()...), os.Stderr
	requests, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	answers, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err = cmd.Start(); err != nil {
		return nil, err
	}
	c.site.AtClose(func() { _ = cmd.Wait() })
	return &Caller{requests, bufio.NewReader(answers)}, nil
}

// Ask sends a request, and decodes the JSON of its answer into answer, unless answer is nil.
func (c *Caller) Ask(answer any, request ...any) error {
	err := json.NewEncoder(c.requests).Encode(request)
	for err == nil {
		var line []byte
		line, err = c.answers.ReadBytes('\n')
		if text, isAnswer := bytes.CutPrefix(line, []byte("answer ")); isAnswer {
			return json.Unmarshal(text, &answer)
		}
	}
	return fmt.Errorf("the caller has ended during the request %q: %w", request[0], err)
}
