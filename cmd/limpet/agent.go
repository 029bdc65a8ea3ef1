package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/server"
	"github.com/limpet-dev/limpet/internal/worker/agent"
	"github.com/limpet-dev/limpet/internal/worker/companion"
)

// agentLogLevels lists the levels of log/slog. Only nodes also have the level trace.
const agentLogLevels = "debug, info, warn or error"

func newAgent(c *client) *cobra.Command {
	cfg := agent.Config{}
	var state, restart, level string
	cmd := &cobra.Command{
		Use: "agent --state memory|disk [flags] -- CMD [ARG...]", Short: "Run a worker program of any SDK, and restart it if it fails",
		Long: `Run a worker program of any SDK behind a local agent. The program needs no changes.

The program connects to the agent, which sets HATCHET_CLIENT_HOST_PORT and related variables for it. The agent keeps the
connection of the program open while nodes restart. If the program exits, the cluster knows at once.

--state is required, and says what a restart of the program means. With memory, the program has lost its state: it is a new worker,
and on_lost decides about its HARD runs. With disk, all of its state is in files: it is the same worker, and its HARD runs and keys
continue there.

On SIGTERM, the program finishes its tasks for at most --drain-timeout, and is then stopped. A second SIGTERM ends this wait.

The agent needs a token with the role worker, from --token-file or LIMPET_TOKEN (see limpet token create). It passes the token to
the program in the environment. If the program reads from the terminal, it also receives Ctrl-C.

The exit code is that of the program, as in a shell: 128 + N after signal N, 127 if the program does not exist, 126 if it cannot be
executed. It is 0 if the program ended because the agent received SIGTERM or SIGINT, but 1 if --drain-timeout has then
cut off work, or a key was not saved.`,
		Example: "  limpet agent --state memory -- python worker.py\n  limpet agent --state disk --data-dir /srv/gpu-1 --identity gpu-1 -- npm run worker",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := agent.State(state).Check(); err != nil {
				return &exitError{code: exitUsage, err: err}
			}
			if err := c.configureAgent(&cfg); err != nil {
				return err
			}
			var least slog.Level
			if err := least.UnmarshalText([]byte(level)); err != nil {
				return &exitError{code: exitUsage, err: fmt.Errorf("--log-level is %q: must be %s", level, agentLogLevels)}
			}
			cfg.Command, cfg.State, cfg.Restart, cfg.Version = args, agent.State(state), agent.Restart(restart), version()
			cfg.Executable = executablePath()
			cfg.Logger = slog.New(slog.NewTextHandler(c.io.err, &slog.HandlerOptions{Level: least}))
			cfg.Stdin, cfg.Stdout, cfg.Stderr = os.Stdin, c.io.out, c.io.err
			signals := make(chan os.Signal, 2)
			signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
			defer signal.Stop(signals)
			agentCtx, stopFilter := context.WithCancel(context.WithoutCancel(cmd.Context()))
			defer stopFilter()
			cfg.Signals = withoutCopies(agentCtx, signals)
			if err := server.NotifyReady(); err != nil {
				cfg.Logger.Warn("could not tell the service manager that the agent is ready", "error", err)
			}
			code, err := agent.Run(agentCtx, cfg)
			unstarted, notStarted := errors.AsType[*agent.StartError](err)
			switch {
			case notStarted:
				return &exitError{code: unstarted.Code, err: err}
			case errors.Is(err, agent.ErrTaken), errors.Is(err, agent.ErrFenced):
				return &exitError{code: exitConflict, err: err}
			case errors.Is(err, agent.ErrDrainIncomplete):
				return err
			case err != nil:
				return &exitError{code: exitUsage, err: err}
			case code != 0:
				return &exitError{code: code, err: fmt.Errorf("the program exited with code %d", code)}
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.DataDir, "data-dir", agentDir(), "directory for the identity of the worker; each agent needs its own")
	f.StringVar(&cfg.Identity, "identity", "", "permanent identity of the worker (default: generated once)")
	f.StringVar(&state, "state", "", "place of the worker's state (required): memory if a restart loses it, or disk")
	f.StringVar(&restart, "restart", string(agent.RestartOnFailure), "restart policy: always, on-failure or never")
	f.DurationVar(&cfg.RestartMax, "restart-max", agent.DefaultRestartMax, "maximum delay before a restart; it starts at 0.5s and doubles")
	f.DurationVar(&cfg.DrainTimeout, "drain-timeout", agent.DefaultDrainTimeout, "maximum time to wait for running tasks when the agent stops")
	f.DurationVar(&cfg.StopTimeout, "stop-timeout", agent.DefaultStopTimeout, "time for the program to exit after SIGTERM, before it is killed")
	f.StringVar(&cfg.Listen, "listen", agent.DefaultListen, "address on which the agent listens for the program")
	f.StringVar(&cfg.GossipBind, "gossip", "", "listen address for gossip (default: the local IP address used to reach the nodes, with a free port)")
	f.StringVar(&cfg.GossipAdvertise, "advertise-gossip", "", "address at which other machines reach --gossip")
	f.BoolVar(&cfg.NoGossip, "no-gossip", false, "disable gossip")
	f.StringVar(&level, "log-level", "info", "minimum level of log messages: "+agentLogLevels)
	return cmd
}

// configureAgent sets the addresses, the token and the TLS configuration with which an agent connects to the nodes.
func (c *client) configureAgent(cfg *agent.Config) (err error) {
	if cfg.Addrs, err = c.nodeAddrs(); err != nil {
		return err
	}
	if cfg.Token, err = c.requireToken(); err != nil {
		return err
	}
	cfg.TLS, err = c.tlsConfig()
	return err
}

// agentDir returns the default data directory of an agent, which is below XDG_STATE_HOME if that is set. If an earlier
// release created the directory elsewhere, agentDir returns that one, because it contains the identity of the worker.
func agentDir() string {
	const name = "limpet-agent"
	usual := ""
	if os.Geteuid() == 0 {
		usual = filepath.Join("/var/lib", name)
	} else if home, err := os.UserHomeDir(); err == nil {
		usual = filepath.Join(home, ".local", "state", name)
	}
	state := os.Getenv("XDG_STATE_HOME")
	if !filepath.IsAbs(state) { // the XDG specification demands that relative paths are ignored
		return usual
	}
	chosen := filepath.Join(state, name)
	if _, err := os.Stat(filepath.Join(usual, "generation")); err == nil && usual != "" {
		if _, err := os.Stat(chosen); err != nil { //nolint:gosec // the user of the agent chooses the directory
			return usual
		}
	}
	return chosen
}

// executablePath returns the path of this program, or "" if the system doesn't report it.
func executablePath() string {
	path, _ := os.Executable()
	return path
}

// newCompanion returns the command that the Python and TypeScript libraries start beside each worker.
func newCompanion(io stdio) *cobra.Command {
	return &cobra.Command{
		Use: "companion", Hidden: true, Args: cobra.NoArgs, Short: "Report the end of a Python or TypeScript worker",
		Long: `Report the end of a Python or TypeScript worker, and take part in gossip for it.

The libraries start this command beside each worker, unless LIMPET_COMPANION is false. Don't run it yourself.`,
		// All settings come from the library, so the user's settings for the command line are not checked.
		PersistentPreRun: func(*cobra.Command, []string) {},
		RunE: func(cmd *cobra.Command, _ []string) error {
			// A service manager signals all processes of a service, and the worker needs its companion during the hand-over.
			signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
			return companion.Run(context.WithoutCancel(cmd.Context()), io.in, io.out, version())
		},
	}
}
