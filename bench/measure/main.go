//go:build unix

// Measure runs the measurements of docs/cluster/performance.md that need more than `limpet bench`: `make measure NAME=...`.
// contributing/speed.md describes them.
//
//	measure [-install] NAME [FLAG]...
//
// The working directory must be the root of the repository. With -install, the program first installs and builds what the
// measurement needs. LIMPET_BIN names another program to measure; the libraries always come from the work tree.
//
// Each measurement has a file here. The package testbed has their clusters, quantiles and tables, and the directory workers
// their workers and callers in Python and TypeScript.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/ports"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/internal/text/choice"
)

type measurement struct {
	name, description string
	needs             string // names of scripts/deps.sh
	run               func(ctx context.Context, args []string) error
}

func measurements() []measurement {
	return []measurement{
		{"workloads", "the workloads of limpet bench, into bench/results (10 min)", "", measureWorkloads},
		{"release", `runs per second beside a release: ARGS="-release 0.4.0"`, "", measureBesideRelease},
		{"peers", "calls beside Restate and NATS JetStream (50 min)", "peers", measurePeers},
		{"ports", "requests to a port, beside two nginx proxies (2 min)", "nginx=nginx-light", measurePorts},
		{"sdks", "runs and calls with the Python and TypeScript SDKs (2 min)", "libraries", measureSDKs},
		{"stored", "stored classes: calls, timers, large states (30 min, 45 GB)", "libraries", measureStored},
		{"folders", "cold calls with a folder, and a start with 50,000 (2 min)", "libraries", measureFolders},
		{"watchers", "5,000 watchers of 1,000 keys (1 min)", "", measureWatchers},
		{"reload", "the time from a save to the new code in limpet dev (30 s)", "libraries", measureReload},
		{"lost-workers", "the wait of a key whose worker is killed or frozen (35 min)", "libraries probes", measureLostWorkers},
		{"liveness", "the scenarios of the fault lab that measure delays (1 h)", "debian libraries sdks", measureLiveness},
	}
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	// Ctrl-C also ends a program such as tee, and the data must still be deleted. Unlike Ignore, Notify doesn't affect children.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) > 1 && args[0] == "lab" && args[1] == "worker" {
		return runLabWorker(ctx, args)
	}
	if len(args) == 2 && args[0] == counterWorkerCommand {
		return runCounterWorker(ctx, args[1])
	}
	if len(args) == 1 && args[0] == folderWorkerCommand {
		return runFolderWorker(ctx)
	}
	if len(args) == 2 && args[0] == ports.WorkerCommand {
		return ports.RunWorker(ctx, args[1])
	}
	if len(args) == 1 && args[0] == ports.ServerCommand {
		return ports.RunServer(ctx)
	}
	installs := len(args) > 0 && args[0] == "-install"
	if installs {
		args = args[1:]
	}
	lines := []string{"make measure NAME=... accepts these names, and ARGS=-help lists their flags:"}
	for _, m := range measurements() {
		if len(args) == 0 || args[0] != m.name {
			lines = append(lines, fmt.Sprintf("  %-17s %s", m.name, m.description))
			continue
		}
		if installs {
			if err := install(ctx, strings.Fields(m.needs)); err != nil {
				return err
			}
		}
		return m.run(ctx, args[1:])
	}
	if len(args) > 0 && args[0] != "" {
		fmt.Fprintf(os.Stderr, "unknown NAME %q\n", args[0])
	}
	return errors.New(strings.Join(lines, "\n"))
}

func install(ctx context.Context, needs []string) error {
	if os.Getenv("LIMPET_BIN") == "" {
		needs = append(needs, "limpet")
	}
	if len(needs) == 0 {
		return nil
	}
	return showRun(exec.CommandContext(ctx, "scripts/deps.sh", needs...)) //nolint:gosec // the table above has the names
}

// showRun runs a command with the terminal of this program. Unless the command has a standard output already, its output
// goes to the standard error, so that the standard output has only results.
func showRun(cmd *exec.Cmd) error {
	cmd.Stderr = os.Stderr
	if cmd.Stdout == nil {
		cmd.Stdout = os.Stderr
	}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // the command may have to stop nodes
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", cmd.Args[0], err)
	}
	return nil
}

// newFlags returns an empty set of flags, which ends the program after a wrong flag or -help.
func newFlags() *flag.FlagSet { return flag.NewFlagSet("make measure", flag.ExitOnError) }

// parse reads the flags. It refuses other arguments, and values below 1 for the named flags.
func parse(flags *flag.FlagSet, args []string, positive ...string) error {
	_ = flags.Parse(args)
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q: only flags are allowed", flags.Arg(0))
	}
	for _, name := range positive {
		if value := flags.Lookup(name).Value.String(); value == "0" || value[0] == '-' {
			return fmt.Errorf("-%s is %s: must be at least 1", name, value)
		}
	}
	return nil
}

// choiceFlag adds a flag that selects some of the allowed names. By default, it selects all.
func choiceFlag(flags *flag.FlagSet, name string, allowed ...string) *[]string {
	selected := allowed
	flags.Func(name, "measure only "+choice.Or(allowed)+", or several with commas", func(list string) error {
		selected = strings.Split(list, ",")
		if slices.ContainsFunc(selected, func(name string) bool { return !slices.Contains(allowed, name) }) {
			return errors.New("must be " + choice.Or(allowed))
		}
		return nil
	})
	return &selected
}

// inOrder calls the steps until one fails.
func inOrder(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// measurePeers runs the package peers in a program that also has the Go SDKs of the peers. peers/network.go has the reason
// for the namespace.
func measurePeers(ctx context.Context, args []string) error {
	program := testbed.Abs(".cache/bin/measure-peers")
	if err := showRun(exec.CommandContext(ctx, "go", "build", "-C", "bench/measure/peers/sdks", "-o", program, ".")); err != nil {
		return err
	}
	isolated := []string{"--net", "--map-root-user", "sh", "-c", `ip link set lo up && exec "$@"`, "sh", program}
	cmd := exec.CommandContext(ctx, "unshare", append(isolated, args...)...) //nolint:gosec // the user's own flags
	cmd.Stdout = os.Stdout
	return showRun(cmd)
}

func measurePorts(ctx context.Context, args []string) error {
	var o ports.Options
	flags := newFlags()
	routes, loads := choiceFlag(flags, "routes", ports.RouteNames()...), choiceFlag(flags, "loads", ports.LoadNames()...)
	flags.IntVar(&o.Rounds, "rounds", 3, "number of rounds")
	flags.DurationVar(&o.Duration, "duration", 1250*time.Millisecond, "duration of each measurement, after a warm-up of a fifth of it")
	flags.StringVar(&o.ProfileDir, "profiles", "", "write CPU profiles of the nodes and the worker into this directory, from one more round")
	if err := parse(flags, args, "rounds"); err != nil {
		return err
	}
	if o.Duration <= 0 {
		return fmt.Errorf("-duration is %v: must be positive", o.Duration)
	}
	o.Routes, o.Loads = *routes, *loads
	return ports.Run(ctx, o, os.Stdout, os.Stderr)
}
