package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/demo"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/server"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/host/files"
)

// devCommand implements `limpet dev`.
type devCommand struct {
	io      stdio
	cluster devcluster.Cluster
	// hasDataDir, hasNodes and hasBasePort are true if the user has set these flags.
	hasDataDir, hasNodes, hasBasePort bool
	isFresh                           bool
	// hasEarlierData is true if the cluster continues with the data of an earlier start.
	hasEarlierData bool
	// The demo starts sample workers and runs. With --check, it also kills the leader and a worker, and reports the
	// result.
	demo, checkRuns bool
	openDashboard   bool
	demoOptions     demo.Options
	// program is the command after "--", if there is one.
	program devProgram
}

func newDev(io stdio) *cobra.Command {
	d := &devCommand{io: io, demoOptions: demo.Defaults()}
	cmd := &cobra.Command{
		Use: "dev [flags] [-- CMD [ARG...]]", Short: "Run a development cluster on this machine", Args: checkDevArgs,
		Example: "  limpet dev\n  limpet dev -- python chat.py\n  limpet dev --watch . --watch '*.yaml' -- go run .",
		Long:    "Run a development cluster on this machine. Each node is a process of its own that listens on 127.0.0.1, so that you can\ntest the failure of a node with \"limpet lab kill\".\n\nnode-1 uses the ports from --base-port on for gRPC, other nodes, gossip and HTTP. The ports of each further node are ten higher.\nWith several nodes, any running node answers at two more ports: HTTP at --base-port + 4, which tokens contain, and gRPC at\n--base-port + 5, for SDKs that accept only one address. Browsers with a ticket use --base-port + 6 for node-1, and + 7 for any node.\n\nWith --demo --check, the command kills the leader and a worker, waits for the sample runs, and reports the result. The exit code\nis 1 if data was lost.\n\n" + devDataHelp + "\n\n" + devProgramHelp,
		RunE: func(cmd *cobra.Command, args []string) error {
			d.program.command = args
			isSet := cmd.Flags().Changed
			d.hasDataDir, d.hasNodes, d.hasBasePort = isSet("data-dir"), isSet("nodes"), isSet("base-port")
			return addDevExitCode(d.run(cmd.Context()))
		},
	}
	cmd.PersistentFlags().StringVar(&d.cluster.Dir, "data-dir", devcluster.DefaultDir, "directory for the data; if you set it, it also gets the folders of keys")
	cmd.Flags().BoolVar(&d.isFresh, "fresh", false, "delete the data and the folders of the last start, and start empty")
	cmd.Flags().IntVar(&d.cluster.Nodes, "nodes", 3, "number of nodes: 1, 3 or 5; a cluster with data keeps its number")
	cmd.Flags().IntVar(&d.cluster.Base, "base-port", devcluster.BasePort, "first port of node-1; each further node starts ten ports higher")
	cmd.Flags().StringVar(&d.cluster.TLS, "tls", "", "use TLS; --tls=mtls also requires client certificates")
	cmd.Flags().Lookup("tls").NoOptDefVal = devcluster.WithTLS
	cmd.Flags().BoolVar(&d.openDashboard, "open", false, "open the dashboard in a browser")
	cmd.Flags().BoolVar(&d.demo, "demo", false, "also start four workers, and runs that fail if a worker loses their state")
	cmd.Flags().BoolVar(&d.checkRuns, "check", false, "with --demo, kill the leader and a worker, check the runs, and exit")
	cmd.Flags().IntVar(&d.demoOptions.Runs, "demo-runs", d.demoOptions.Runs, "number of concurrent demo runs for each strategy (HARD and SOFT)")
	cmd.Flags().DurationVar(&d.demoOptions.Step, "demo-step", d.demoOptions.Step, "duration of each of the twelve steps of a demo run")
	cmd.Flags().DurationVar(&d.cluster.ParkAfter, "lab-park-after", 0, "time after which an unused stored key leaves the memory")
	cmd.Flags().Lookup("lab-park-after").Hidden = true
	d.program.bindFlags(cmd)
	cmd.AddCommand(newDemoWorker(), &cobra.Command{
		Use: "start-node N", Short: "Restart node N of a running development cluster; the first node is 1", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return addDevExitCode(startDevNode(cmd.Context(), io, d.cluster.Dir, args[0]))
		},
	})
	return cmd
}

// addDevExitCode adds the matching exit code to an error of a development cluster.
func addDevExitCode(err error) error {
	e, ok := errors.AsType[*devcluster.Error](err)
	if !ok {
		return err
	}
	code := map[devcluster.Kind]int{devcluster.BadInput: exitUsage, devcluster.NotFound: exitNotFound, devcluster.Conflict: exitConflict}[e.Kind]
	return &exitError{code: code, err: err}
}

func startDevNode(ctx context.Context, std stdio, dir, number string) error {
	d, err := devcluster.Load(dir)
	if err != nil {
		return err
	}
	n, err := strconv.Atoi(number)
	if err != nil || n < 1 || n > d.Nodes {
		return &exitError{code: exitUsage, err: fmt.Errorf("invalid node %q: must be a number from 1 to %d", number, d.Nodes)}
	}
	note, err := d.StartAgain(ctx, n-1)
	if err != nil {
		return err
	}
	_, _ = fmt.Fprintf(std.out, "started %s as process %d\n", d.Name(n-1), d.PID(n-1))
	if note != "" {
		_, _ = fmt.Fprintln(std.out, note)
	}
	return nil
}

func (d *devCommand) run(ctx context.Context) error {
	if d.checkRuns && !d.demo {
		return &exitError{code: exitUsage, err: errors.New("--check needs --demo; use both")}
	}
	if err := d.demoOptions.Check(); err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	if err := d.prepareProgram(); err != nil {
		return err
	}
	if d.isTemporary() { // the default directory may belong to another cluster that keeps running
		dir, err := os.MkdirTemp(files.TempDir(), "limpet-demo-")
		if err != nil {
			return fmt.Errorf("create a directory for the demo: %w", err)
		}
		defer func() { _ = os.RemoveAll(dir) }()
		d.cluster.Dir = dir
	}
	notes, closeData, err := d.openData()
	if err != nil {
		return err
	}
	defer closeData()
	if err := server.ShareDevKey(d.cluster.Dir); err != nil {
		notes = append(notes, fmt.Sprintf("tokens of earlier development clusters are not valid in this one: %v", err))
	}
	if d.cluster.Balanced {
		if err := d.cluster.Balance(ctx); err != nil {
			return err
		}
	}
	// Ctrl-C also ends the reader in `limpet dev | tee log`. The next message must not end this process before its cleanup.
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE)
	defer signal.Stop(brokenPipe)
	defer d.stop()
	var logs []string
	for n := range d.cluster.Nodes {
		logs = append(logs, d.cluster.Path(d.cluster.Name(n), "log"))
	}
	stale := newStaleClientFinder(logs)
	formed, err := d.cluster.Start(ctx)
	if err != nil && ctx.Err() == nil && d.hasEarlierData {
		return fmt.Errorf("%w\nif the data of the last start is damaged or from a newer version, use the version that wrote it, or start empty with `%s`", err, d.freshCommand())
	} else if err != nil {
		return err
	}
	if d.hasEarlierData && d.isInProject() {
		if err := d.cluster.EndEarlierLeases(ctx, formed.Token); err != nil {
			notes = append(notes, fmt.Sprintf("keys can wait for the workers of the last start until their leases expire: %v", err))
		}
	}
	if err := d.cluster.WriteEnv(formed.Token); err != nil {
		return err
	}
	page := 0 // open the dashboard of a follower, so that users who kill the leader can watch the election
	if d.cluster.Name(page) == formed.Leader && d.cluster.Nodes > 1 {
		page++
	}
	link, err := d.cluster.LoginLink(ctx, page, formed.Token)
	if err != nil {
		notes = append(notes, err.Error())
	}
	d.printBanner(notes, formed.Leader, link)
	go stale.watch(ctx, d.io.out)
	if d.openDashboard && link != "" {
		d.openInBrowser(ctx, link)
	}
	stopProgram, err := d.startProgram(ctx, formed.Token)
	if err != nil {
		return err
	}
	defer stopProgram()
	if !d.demo {
		return d.watch(ctx)
	}
	loading, cancel := context.WithCancel(ctx)
	load, err := d.startDemo(loading)
	if err == nil {
		defer func() { _ = load.Close() }()
	}
	defer cancel()
	switch {
	case err != nil:
		return err
	case d.checkRuns:
		return d.killAndCheckRuns(ctx, load)
	}
	err = d.watch(ctx)
	if r, unread := demo.Read(&d.cluster); unread == nil {
		_, _ = fmt.Fprintln(d.io.out)
		r.Print(d.io.out)
	}
	return err
}

// watch waits until ctx is done or the terminal is closed. It prints a message whenever a node exits.
func (d *devCommand) watch(ctx context.Context) error {
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	defer signal.Stop(hup)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-hup:
			return nil
		case e := <-d.cluster.Exits():
			_, _ = fmt.Fprintf(d.io.out, "%s exited (%s); to restart it, run: %s lab restart %s%s\n", e.Name, e.How, programName(), e.Name, d.dataDirFlag())
		}
	}
}

// dataDirFlag returns the flag --data-dir for suggested commands, or "" if they find the cluster without it.
func (d *devCommand) dataDirFlag() string {
	if d.isInProject() {
		return ""
	}
	return " " + commandWithValue("--data-dir {}", d.cluster.Dir)
}

func (d *devCommand) stop() {
	_, _ = fmt.Fprintln(d.io.out, "\nstopping the nodes ...")
	d.cluster.StopWorkers()
	d.cluster.Stop()
	if !d.isTemporary() {
		_, _ = fmt.Fprintf(d.io.out, "stopped; the data stays in %s; to start empty, use `%s`\n", d.cluster.Dir, d.freshCommand())
		return
	}
	if err := d.cluster.Remove(); err != nil {
		_, _ = fmt.Fprintf(d.io.out, "stopped; %v\n", err)
		return
	}
	_, _ = fmt.Fprintf(d.io.out, "stopped; deleted %s (to keep the data, use --data-dir)\n", d.cluster.Dir)
}

// newDemoWorker returns the hidden command that the worker processes of the demo run.
func newDemoWorker() *cobra.Command {
	var dir, name string
	cmd := &cobra.Command{
		Use: "demo-worker", Hidden: true, Args: cobra.NoArgs, Short: "A worker of the demo",
		RunE: func(cmd *cobra.Command, _ []string) error { return demo.WorkerMain(cmd.Context(), dir, name) },
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "data directory of the cluster")
	cmd.Flags().StringVar(&name, "name", "", "name of the worker")
	return cmd
}

// startDemo starts the sample workers, and then the runs.
func (d *devCommand) startDemo(ctx context.Context) (*demo.Load, error) {
	workers := demo.Workers()
	if d.checkRuns {
		workers = append(workers, demo.ChatWorkers()...)
	}
	if err := d.cluster.StartWorkers(workers...); err != nil {
		return nil, err
	}
	if err := d.cluster.AwaitWorkers(ctx); err != nil {
		return nil, err
	}
	return demo.StartLoad(ctx, &d.cluster, d.demoOptions)
}

// killAndCheckRuns kills the leader and a worker, replaces a worker of the conversations, waits for the runs to end, and
// prints the results. It returns an error if data was lost.
func (d *devCommand) killAndCheckRuns(ctx context.Context, load *demo.Load) error {
	const patience = 2 * time.Minute
	_, _ = fmt.Fprintln(d.io.out, "\nKilling the leader and a worker:")
	chats, err := demo.StartConversations(ctx, &d.cluster, d.demoOptions.Step/2)
	if err != nil {
		return err
	}
	defer func() { _ = chats.Close() }()
	err = demo.Play(ctx, &d.cluster, chats, d.io.out)
	if err == nil {
		ending, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		err = load.Finish(ending)
	}
	r, unread := demo.Read(&d.cluster)
	if unread != nil {
		return errors.Join(err, unread)
	}
	_, _ = fmt.Fprintln(d.io.out)
	summary, problem := chats.Summary()
	if err = cmp.Or(err, problem); err == nil {
		_, _ = fmt.Fprintln(d.io.out, summary)
	}
	r.Print(d.io.out)
	if err == nil && !r.OK() {
		err = errors.New("the demo lost data")
	}
	return err
}
