package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/reload"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/dev/devenv"
	"github.com/limpet-dev/limpet/internal/worker/agent"
)

const devProgramHelp = `With CMD, the command also runs your program, with the variables for this cluster, as "limpet agent" does. When a source file
changes, running calls finish, keys are saved, the program gets SIGTERM, and then it starts again. Calls wait meanwhile. If the
program ends by itself, for example because of a syntax error, the next save starts it again.

Source files are .py, .ts, .mts, .cts, .tsx, .js, .mjs, .cjs, .jsx, .go, .rb, .sh, .env, go.mod, package.json, tsconfig.json and
pyproject.toml. Hidden folders, virtual environments, node_modules, and the output of tools in vendor, dist and build are left
out. So are a worker's disk, and files that a method creates. --watch replaces the current folder with other folders, files of any
kind, or patterns. A pattern without a slash applies in all subfolders.`

// devProgram is the program that `limpet dev` runs beside the cluster.
type devProgram struct {
	command          []string
	watched, ignored []string
	drainTimeout     time.Duration
	files            *reload.Files // set by prepareProgram
}

func (p *devProgram) isSet() bool { return len(p.command) > 0 }

func (p *devProgram) bindFlags(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar(&p.watched, "watch", []string{"."}, "folder, file or `pattern` whose changes restart CMD; can be repeated")
	cmd.Flags().StringArrayVar(&p.ignored, "ignore", nil, "folder, file or `pattern` whose changes don't restart CMD; can be repeated")
	cmd.Flags().DurationVar(&p.drainTimeout, "drain-timeout", 10*time.Second, "maximum time for running calls and saves when CMD stops")
}

// checkDevArgs accepts arguments only after "--", because flags of the program would otherwise be parsed as flags of `limpet dev`.
func checkDevArgs(cmd *cobra.Command, args []string) error {
	if cmd.ArgsLenAtDash() == 0 || len(args) == 0 {
		return nil
	}
	if _, err := exec.LookPath(args[0]); err == nil {
		return fmt.Errorf("unexpected argument %q; to run it as a program, put -- before it", args[0])
	}
	return cobra.NoArgs(cmd, args)
}

// prepareProgram checks the program and its flags before the cluster starts.
func (d *devCommand) prepareProgram() (err error) {
	p := &d.program
	switch {
	case !p.isSet():
		return nil
	case d.checkRuns:
		return &exitError{code: exitUsage, err: errors.New("--check ends the cluster after the demo, so it can't run CMD; remove one of them")}
	case p.drainTimeout <= 0:
		return &exitError{code: exitUsage, err: fmt.Errorf("--drain-timeout is %s: must be more than 0", p.drainTimeout)}
	}
	if _, err := exec.LookPath(p.command[0]); err != nil {
		code, err := agent.ExplainStartError(p.command[0], err)
		return &exitError{code: code, err: err}
	}
	if p.files, err = reload.NewFiles(p.watched, p.ignored, p.command, d.cluster.Dir); err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	return nil
}

// startProgram runs the program, if there is one, until ctx is done or stop is called. The cluster must run until stop has
// returned, because the program hands its keys over.
func (d *devCommand) startProgram(ctx context.Context, token string) (stop func(), err error) {
	if !d.program.isSet() {
		return func() {}, nil
	}
	secure, err := d.cluster.TLSConfig()
	if err != nil {
		return nil, err
	}
	var addrs []string
	for n := range d.cluster.Nodes {
		addrs = append(addrs, d.cluster.GRPC(n))
	}
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	filtering, stopFilter := context.WithCancel(context.WithoutCancel(ctx))
	cfg := reload.Config{
		Agent: agent.Config{
			Command: d.program.command, Addrs: addrs, Token: token, TLS: secure, DataDir: d.cluster.Dir, Version: version(), Executable: executablePath(),
			DrainTimeout: d.program.drainTimeout, StopTimeout: agent.DefaultStopTimeout, Stdin: d.io.in, Stdout: d.io.out, Stderr: d.io.err,
		},
		Env:   programEnvironment(os.Environ(), devenv.Read(d.cluster.Path("env"))),
		Files: d.program.files, Messages: d.io.out, Interrupts: withoutCopies(filtering, signals),
		FindProblems: func(ctx context.Context) []string { return describeUnservedClasses(d.cluster.Problems(ctx, token)) },
	}
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		reload.Run(ctx, cfg)
	}()
	return func() {
		cancel()
		<-ended
		stopFilter()
		signal.Stop(signals)
	}, nil
}

// describeUnservedClasses returns a sentence for each class that has stored keys but no worker, for example after a renaming.
func describeUnservedClasses(problems []*limpetv1.WorkflowProblem) (texts []string) {
	problems = slices.DeleteFunc(problems, func(p *limpetv1.WorkflowProblem) bool { return p.GetCode() != limpetv1.ProblemClassWithoutWorker })
	for _, f := range checkWorkflows(&limpetv1.GetClusterStatusResponse{Problems: problems}) {
		texts = append(texts, f.Text)
	}
	return texts
}

// programEnvironment returns the inherited variables, with the settings of other clusters replaced by the variables in cluster.
// The agent then sets the token and the addresses. The user's own LIMPET_DISK stays, because several clusters can share a disk.
func programEnvironment(inherited []string, cluster map[string]string) []string {
	env := slices.DeleteFunc(slices.Clone(inherited), func(entry string) bool {
		name, _, _ := strings.Cut(strings.ToUpper(entry), "=")
		return strings.HasPrefix(name, "LIMPET_TLS") || strings.HasPrefix(name, "HATCHET_CLIENT_TLS_") || name == "HATCHET_CLIENT_TENANT_ID"
	})
	env = slices.Insert(env, 0, "PYTHONUNBUFFERED=1") // for output to a pipe; of two values, the later one counts
	for name, value := range cluster {
		hasOwnDisk := name == "LIMPET_DISK" && slices.ContainsFunc(inherited, func(entry string) bool {
			path, isDisk := strings.CutPrefix(entry, "LIMPET_DISK=")
			return isDisk && path != "" && !devcluster.IsClusterDisk(path)
		})
		if !hasOwnDisk && !strings.HasPrefix(name, "HATCHET_CLIENT_TLS_") { // the program connects to its agent without TLS
			env = append(env, name+"="+value)
		}
	}
	return env
}
