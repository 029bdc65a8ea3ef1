package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/bench/benchcmd"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

func newBench(c *client) *cobra.Command {
	return benchcmd.New(benchcmd.Env{
		Out: c.io.out, Err: c.io.err, JSON: c.isForPrograms, CheckOutput: c.checkOutput, Addrs: c.nodeAddrs, Token: c.requireToken,
		TLS: func() (*tls.Config, error) { return currentTLSConfig(c.tlsConfig()) },
		StartCluster: func(ctx context.Context, o benchcmd.ClusterOptions) (benchcmd.Cluster, error) {
			return startBenchCluster(ctx, o)
		},
		Usage:   func(err error) error { return &exitError{code: exitUsage, err: err} },
		Explain: errorFromStatus,
	})
}

// benchCluster is a development cluster for one measurement.
type benchCluster struct {
	dev   *devcluster.Cluster
	token string
}

func startBenchCluster(ctx context.Context, o benchcmd.ClusterOptions) (*benchCluster, error) {
	const base = 30077
	tmp, err := os.MkdirTemp(o.Dir, ".limpet-bench-")
	if err != nil {
		return nil, fmt.Errorf("create a directory for the nodes: %w", err)
	}
	b := &benchCluster{dev: &devcluster.Cluster{Dir: tmp, Base: base, Nodes: o.Nodes, Program: o.Program, NoFaults: true}}
	if o.TLS {
		b.dev.TLS = devcluster.WithTLS
	}
	var formed devcluster.Formed
	if _, err = b.dev.Prepare(false); err == nil {
		formed, err = b.dev.Start(ctx)
	}
	if err != nil {
		b.Close()
		return nil, err
	}
	b.token = formed.Token
	return b, nil
}

// Addrs implements [benchcmd.Cluster].
func (b *benchCluster) Addrs() []string {
	out := make([]string, b.dev.Nodes)
	for n := range out {
		out[n] = b.dev.GRPC(n)
	}
	return out
}

// Token implements [benchcmd.Cluster].
func (b *benchCluster) Token() string { return b.token }

// TLS implements [benchcmd.Cluster].
func (b *benchCluster) TLS() *tls.Config {
	config, _ := currentTLSConfig(b.dev.TLSConfig()) // cannot fail, because the cluster has started with this configuration
	return config
}

// currentTLSConfig calls config and returns the current TLS configuration, or nil for plain text.
func currentTLSConfig(config func() *tls.Config, err error) (*tls.Config, error) {
	if config == nil || err != nil {
		return nil, err
	}
	return config(), nil
}

// PIDs implements [benchcmd.Cluster].
func (b *benchCluster) PIDs() []int {
	out := make([]int, b.dev.Nodes)
	for n := range out {
		out[n] = b.dev.PID(n)
	}
	return out
}

// Leader implements [benchcmd.Cluster].
func (b *benchCluster) Leader(ctx context.Context) (int, error) {
	name, err := b.dev.Leader(ctx)
	for n := range b.dev.Nodes {
		if b.dev.Name(n) == name {
			return n, nil
		}
	}
	return 0, err
}

// Kill implements [benchcmd.Cluster].
func (b *benchCluster) Kill(n int) error { return b.dev.Signal(n, syscall.SIGKILL) }

// Start implements [benchcmd.Cluster].
func (b *benchCluster) Start(ctx context.Context, n int) error {
	if err := b.dev.AwaitEnd(ctx, n); err != nil {
		return err
	}
	if err := os.Remove(b.dev.Path(b.dev.Name(n), "admin.token")); err != nil {
		return fmt.Errorf("start %s: %w", b.dev.Name(n), err)
	}
	if err := b.dev.StartNode(n); err != nil {
		return err
	}
	_, err := b.dev.AwaitFormed(ctx)
	return err
}

// Close implements [benchcmd.Cluster].
func (b *benchCluster) Close() {
	b.dev.Stop()
	_ = b.dev.Remove()
}
