package benchcmd

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/bench"
)

// Cluster is a cluster on this machine that was started for a measurement.
type Cluster interface {
	bench.Cluster
	// Addrs returns the gRPC address of each node.
	Addrs() []string
	Token() string
	// TLS returns the TLS configuration for clients, or nil for plain text.
	TLS() *tls.Config
	// PIDs returns the process ID of each node.
	PIDs() []int
	// Close stops all nodes and removes their data.
	Close()
}

// ClusterOptions configures a cluster for a measurement.
type ClusterOptions struct {
	Program string // program of the nodes; empty for this program
	Dir     string // parent directory of the nodes' data
	Nodes   int
	TLS     bool
}

// Env contains the functions and settings of the limpet program that the command `bench` needs.
type Env struct {
	Out, Err io.Writer
	// JSON reports whether the user wants results as JSON. CheckOutput returns an error if the selected output format
	// is invalid.
	JSON        func() bool
	CheckOutput func() error
	// Addrs, Token and TLS return the settings for connections to the cluster, which all commands share.
	Addrs func() ([]string, error)
	Token func() (string, error)
	TLS   func() (*tls.Config, error)
	// StartCluster starts a cluster. The caller must close it.
	StartCluster func(ctx context.Context, o ClusterOptions) (Cluster, error)
	// Usage marks an error as invalid use of the command line. Explain adds advice to an error that a call to the nodes
	// at addrs has returned.
	Usage   func(error) error
	Explain func(err error, addrs []string) error
}

// command contains the values of the flags of `bench`.
type command struct {
	env                          Env
	opts                         bench.Options
	target                       string
	nodes                        int
	clusterDir                   string
	pids                         []int
	firstComparedTarget          string
	secondToken, secondTokenFile string // token for the second target of --compare
	rounds                       int
	restartNodes                 bool // with --compare, start new nodes for each measurement
	csvFile                      string
	progress                     *progressBar
}

// workload is a workload with its own flags. The function options copies the values of these flags to the benchmark
// options, and run executes the workload.
type workload struct {
	setOptions func(o *bench.Options)
	run        func(ctx context.Context, o *bench.Options, c bench.Cluster) (*bench.Result, error)
}

// New returns the command `bench`.
func New(env Env) *cobra.Command {
	c := &command{env: env, progress: newProgressBar(env.Err)}
	root := &cobra.Command{
		Use: "bench", Short: "Measure the speed of a cluster",
		Long: "Measure a cluster with the protocol of the SDKs. Workers and clients run in this process,\nand their tasks do nothing. --target can be any server that supports this protocol.",
	}
	f := root.PersistentFlags()
	f.StringVar(&c.target, "target", "", "host:port of one or more nodes, with commas; self or self:PROGRAM for a new cluster on this machine; self+tls for a new cluster with TLS; stub for a server without logic")
	f.IntVar(&c.nodes, "self-cluster", 0, "number of nodes (1, 3 or 5) to start on this machine for the measurement")
	f.StringVar(&c.clusterDir, "dir", ".", "temporary data directory of the nodes of --self-cluster; must be on a disk, not in memory")
	f.IntSliceVar(&c.pids, "pids", nil, "process IDs of the target on this machine, to measure their CPU time and memory")
	f.IntVar(&c.opts.Workers, "workers", 3, "number of connected workers")
	f.IntVar(&c.opts.Payload, "payload", 0, "size of the input of each run in bytes")
	f.DurationVar(&c.opts.Duration, "duration", 10*time.Second, "duration of the measurement")
	f.DurationVar(&c.opts.Warmup, "warmup", 2*time.Second, "duration of the load before the measurement")
	f.BoolVar(&c.opts.Target.Gzip, "gzip", false, "compress calls with gzip, as some SDKs do")
	f.BoolVar(&c.opts.Target.Plain, "plain-client", false, "send all calls over the connection of the streams, as the SDKs do")
	f.StringVar(&c.csvFile, "csv", "", "append the results to this CSV file, one line for each measurement")
	f.StringVar(&c.firstComparedTarget, "compare", "", "compare two targets: --compare A B measures A and B alternately and prints the ratios B/A")
	f.StringVar(&c.secondTokenFile, "compare-token-file", "", "file with the token for the second target of --compare")
	f.StringVar(&c.secondToken, "compare-token", "", "token for the second target; other users can see it in the process list: use --compare-token-file")
	f.Lookup("compare-token").Hidden = true // replaced by --compare-token-file, but existing scripts use it
	f.IntVar(&c.rounds, "rounds", 5, "number of measurements of each target of --compare")
	f.BoolVar(&c.restartNodes, "restart", false, "with --compare, start new nodes for each measurement, so that only one cluster runs at a time")
	c.addWorkloads(root)
	return root
}

func (c *command) markUsageError(err error) error {
	if _, ok := errors.AsType[*bench.OptionError](err); ok {
		return c.env.Usage(err)
	}
	return err
}

// newWorkloadCommand returns the subcommand for a workload. The function bind adds the workload's own flags to the
// subcommand, and returns the measurement to run.
func (c *command) newWorkloadCommand(use, short string, bind func(*cobra.Command) workload) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short}
	measure := bind(cmd)
	cmd.Args = func(_ *cobra.Command, args []string) error {
		switch {
		case c.firstComparedTarget == "" && len(args) > 0:
			return c.env.Usage(fmt.Errorf("unexpected argument %q: only --compare A B has an argument", args[0]))
		case c.firstComparedTarget != "" && len(args) != 1:
			return c.env.Usage(fmt.Errorf("--compare has %d targets: must be 2, as in --compare A B", len(args)+1))
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		defer c.progress.clear()
		if err := c.env.CheckOutput(); err != nil {
			return err
		}
		measure.setOptions(&c.opts)
		if err := c.checkOptions(); err != nil {
			return c.markUsageError(err)
		}
		if c.firstComparedTarget != "" {
			return c.markUsageError(c.runCompare(cmd.Context(), measure, c.firstComparedTarget, args[0]))
		}
		spec, err := c.targetSpec()
		if err != nil {
			return c.markUsageError(err)
		}
		r, err := c.openAndMeasure(cmd.Context(), measure, spec, c.env.Token)
		if err != nil {
			return c.markUsageError(err)
		}
		return c.printResult(r)
	}
	return cmd
}

// targetSpec returns the target to measure, in the format of --target. It depends on the flags --target and
// --self-cluster.
func (c *command) targetSpec() (string, error) {
	if c.nodes == 0 {
		return c.target, nil
	}
	if c.nodes != 1 && c.nodes != 3 && c.nodes != 5 {
		return "", &bench.OptionError{Option: "self-cluster", Got: strconv.Itoa(c.nodes), Want: "1, 3 or 5"}
	}
	if c.target != "" && !strings.HasPrefix(c.target, selfTarget) {
		return "", &bench.OptionError{Option: "target", Got: c.target, Want: "empty or self with --self-cluster"}
	}
	if c.target == "" {
		return selfTarget, nil
	}
	return c.target, nil
}

// openAndMeasure opens a target, runs the measurement and closes the target.
func (c *command) openAndMeasure(ctx context.Context, measure workload, spec string, token func() (string, error)) (*bench.Result, error) {
	t, err := c.openTarget(ctx, spec, token)
	if err != nil {
		return nil, err
	}
	defer t.close()
	return c.measureTarget(ctx, measure, t)
}

func (c *command) measureTarget(ctx context.Context, measure workload, t *target) (*bench.Result, error) {
	o := c.opts
	o.Target = t.Target
	o.Target.Gzip, o.Target.Plain = c.opts.Target.Gzip, c.opts.Target.Plain
	o.Progress = c.progress.set
	r, err := measure.run(ctx, &o, t.cluster)
	c.progress.clear()
	if err != nil {
		if _, ok := errors.AsType[*bench.OptionError](err); ok {
			return nil, err
		}
		return nil, c.env.Explain(err, t.Addrs)
	}
	return r, nil
}

// printResult prints a result, and appends it to the file of --csv.
func (c *command) printResult(r *bench.Result) error {
	if c.csvFile != "" {
		if err := appendCSV(c.csvFile, r); err != nil {
			return err
		}
	}
	if !c.env.JSON() {
		r.Print(c.env.Out)
		return nil
	}
	return writeJSON(c.env.Out, r)
}

func writeJSON(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return fmt.Errorf("print the result: %w", err)
	}
	return nil
}

// checkOptions checks the options before the measurement, including whether the file of --csv is writable.
func (c *command) checkOptions() error {
	if err := c.opts.Check(); err != nil || c.csvFile == "" {
		return err
	}
	f, err := openCSV(c.csvFile)
	if err != nil {
		return &bench.OptionError{Option: "csv", Got: c.csvFile, Want: fmt.Sprintf("a writable file: %v", err)}
	}
	return f.Close()
}

func openCSV(file string) (*os.File, error) {
	return os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644) //nolint:gosec // figures are for everybody
}

func appendCSV(file string, r *bench.Result) error {
	f, err := openCSV(file)
	if err != nil {
		return fmt.Errorf("append the results: %w", err)
	}
	info, err := f.Stat()
	if err == nil {
		err = bench.WriteCSV(f, r, info.Size() == 0)
	}
	return errors.Join(err, f.Close())
}
