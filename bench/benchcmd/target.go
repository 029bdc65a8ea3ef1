package benchcmd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench"
)

// Values of --target that are not addresses.
const (
	selfTarget    = "self"
	selfTLSTarget = "self+tls"
	stubTarget    = "stub"
	// defaultNodes is the number of nodes of a new cluster.
	defaultNodes = 3
)

// target is the server or cluster to measure. The caller must close it.
type target struct {
	bench.Target
	cluster bench.Cluster // nil unless the benchmark has started the target as a cluster
	close   func()
}

// openTarget returns the target for spec, a value of --target. It starts a cluster or a server without logic if spec
// says so. If spec is empty, it uses the addresses that all commands share.
func (c *command) openTarget(ctx context.Context, spec string, token func() (string, error)) (*target, error) {
	if own, ok := parseSelfCluster(spec); ok {
		return c.openSelfCluster(ctx, own)
	}
	if spec == stubTarget {
		return openStub(ctx, "")
	}
	t := &target{close: func() {}}
	if spec == "" {
		addrs, err := c.env.Addrs()
		if err != nil {
			return nil, err
		}
		t.Addrs = addrs
	}
	for a := range strings.SplitSeq(strings.TrimPrefix(spec, "ipv4:"), ",") {
		if a = strings.TrimSpace(a); spec != "" && !strings.Contains(a, ":") {
			return nil, &bench.OptionError{Option: "target", Got: spec, Want: "host:port, several with commas, self, self:PROGRAM, self+tls, self+tls:PROGRAM or stub"}
		} else if spec != "" {
			t.Addrs = append(t.Addrs, a)
		}
	}
	var err error
	if t.Token, err = token(); err != nil {
		return nil, err
	}
	if t.TLS, err = c.env.TLS(); err != nil {
		return nil, err
	}
	t.Name, t.PIDs = strings.Join(t.Addrs, ","), c.pids
	return t, nil
}

func (c *command) openSelfCluster(ctx context.Context, o ClusterOptions) (*target, error) {
	if o.Dir, o.Nodes = c.clusterDir, c.nodes; o.Nodes == 0 {
		o.Nodes = defaultNodes
	}
	if err := checkOnDisk(c.clusterDir); err != nil {
		return nil, err
	}
	c.progress.set(0, "starting nodes")
	cluster, err := c.env.StartCluster(ctx, o)
	if err != nil {
		return nil, err
	}
	name := fmt.Sprintf("self-cluster of %d", o.Nodes)
	if o.TLS {
		name += " with TLS"
	}
	if o.Program != "" {
		name += " with " + o.Program
	}
	return &target{
		Target:  bench.Target{Name: name, Addrs: cluster.Addrs(), Token: cluster.Token(), PIDs: cluster.PIDs(), TLS: cluster.TLS()},
		cluster: cluster, close: cluster.Close,
	}, nil
}

// newTargetStarter returns a function that starts another cluster like the measured one. It returns nil with --compare,
// and if the benchmark doesn't start the measured cluster itself.
func (c *command) newTargetStarter() func(context.Context) (bench.Target, func(), error) {
	spec, err := c.targetSpec()
	own, is := parseSelfCluster(spec)
	if err != nil || !is || c.firstComparedTarget != "" {
		return nil
	}
	return func(ctx context.Context) (bench.Target, func(), error) {
		t, err := c.openSelfCluster(ctx, own)
		if err != nil {
			return bench.Target{}, nil, err
		}
		t.Gzip, t.Plain = c.opts.Target.Gzip, c.opts.Target.Plain
		return t.Target, t.close, nil
	}
}

// parseSelfCluster reports whether spec, a value of --target, requests a new cluster on this machine. If so, it returns the
// options of this cluster.
func parseSelfCluster(spec string) (o ClusterOptions, ok bool) {
	kind, program, _ := strings.Cut(spec, ":")
	return ClusterOptions{Program: program, TLS: kind == selfTLSTarget}, kind == selfTarget || kind == selfTLSTarget
}

// openStub starts this program as a server without logic. If dir isn't empty, the server commits calls to a log in this
// directory.
func openStub(ctx context.Context, dir string) (*target, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	cmd := exec.CommandContext(ctx, program, "bench", "stub")
	if dir != "" {
		cmd.Args = append(cmd.Args, "--log-dir", dir)
	}
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	const patience = 5 * time.Second
	cmd.WaitDelay = patience
	cmd.Stderr = os.Stderr
	// The server without logic stops when its standard input is closed, so it also stops if this process crashes.
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("start the stub: %w", err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("start the stub: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start the stub: %w", err)
	}
	stop := func() {
		_ = in.Close()
		_ = cmd.Wait()
	}
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		stop()
		return nil, errors.Join(errors.New("the stub did not start"), err)
	}
	return &target{Target: bench.Target{Name: stubTarget, Addrs: []string{strings.TrimSpace(line)}, PIDs: []int{cmd.Process.Pid}}, close: stop}, nil
}
