package agent

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/text/input"
)

// Restart is the policy for restarting a program that has ended.
type Restart string

// The restart policies. RestartOnFailure restarts a program unless its exit code is 0.
const (
	RestartAlways    Restart = "always"
	RestartOnFailure Restart = "on-failure"
	RestartNever     Restart = "never"
)

// State is the place where a worker keeps its state.
type State string

// The places for the state of a worker.
const (
	// StateDisk means that the state is on a disk, and that a restarted program can use it again.
	StateDisk State = "disk"
	// StateMemory means that the state is lost when the program ends. Pinned runs can't continue on the restarted
	// program.
	StateMemory State = "memory"
)

// Check returns an error that explains both choices, unless s is one of them.
func (s State) Check() error {
	if s == StateDisk || s == StateMemory {
		return nil
	}
	problem := fmt.Sprintf("--state is %q", s)
	if s == "" {
		problem = "--state is missing"
	}
	return fmt.Errorf("%s: use `limpet agent --state memory -- CMD` if the program keeps anything in memory between tasks: "+
		"after a crash it is a new worker, and on_lost decides about its HARD runs; "+
		"use `limpet agent --state disk -- CMD` if all of its state is in files: after a crash, its HARD runs and keys continue in the restarted program", problem)
}

// Config configures an agent. If a duration, Restart or Listen is zero, the agent uses its default.
type Config struct {
	// Command contains the program and its arguments.
	Command []string
	// Executable is the path of the program limpet, or empty. The program gets it as LIMPET_BIN, unless that variable is set,
	// because a Python or TypeScript worker with folders starts `limpet companion`.
	Executable string
	// Dev is nil, except in `limpet dev`.
	Dev *DevMode
	// Addrs contains the host:port of one or more nodes. The agent finds the other nodes through them.
	Addrs []string
	// Token is the API token for the agent and the program.
	Token string
	// TLS returns the configuration for each connection to a node. If TLS is nil, connections are not encrypted. The
	// program connects to the agent on this machine, without TLS.
	TLS func() *tls.Config
	// DataDir is the directory for the identity of the worker. Only one agent at a time can use it.
	DataDir string
	// Identity is the permanent identity of the worker. If it is empty, the agent generates one at its first start, and
	// stores it in DataDir.
	Identity string
	// State has no default, because only the user knows whether a restarted program still has its state.
	State   State
	Restart Restart
	// RestartMax is the maximum pause before a restart. The first pause is half a second, and each further one is twice
	// as long. After the program has run for more than a minute, the next pause is half a second again.
	RestartMax time.Duration
	// DrainTimeout limits how long the agent waits for running tasks when it stops. StopTimeout is the time that the
	// program then has to exit before it is killed.
	DrainTimeout, StopTimeout time.Duration
	// Listen is the local host:port on which the agent listens for the program. Port 0 selects a free port.
	Listen string
	// GossipBind is the host:port on which gossip listens. GossipAdvertise is the host:port at which nodes can reach
	// it, if it differs from GossipBind. NoGossip disables gossip.
	GossipBind, GossipAdvertise string
	NoGossip                    bool
	Version                     string
	Logger                      *slog.Logger
	Stdin                       io.Reader
	Stdout, Stderr              io.Writer
	// Signals stops the agent. After the first value, the agent drains the workers and stops the program. A further
	// value ends the drain, or kills the program if the drain is over. Signals can be nil.
	Signals <-chan os.Signal
}

// Default values of [Config].
const (
	DefaultDrainTimeout = 30 * time.Second
	DefaultStopTimeout  = 10 * time.Second
	DefaultRestartMax   = 30 * time.Second
	DefaultListen       = "127.0.0.1:0"
)

// setDefaultsAndCheck sets defaults, and returns an error for the first invalid setting.
func (c *Config) setDefaultsAndCheck() error {
	if c.Restart == "" {
		c.Restart = RestartOnFailure
	}
	if c.RestartMax == 0 {
		c.RestartMax = DefaultRestartMax
	}
	if c.DrainTimeout == 0 {
		c.DrainTimeout = DefaultDrainTimeout
	}
	if c.StopTimeout == 0 {
		c.StopTimeout = DefaultStopTimeout
	}
	if c.Listen == "" {
		c.Listen = DefaultListen
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	for _, addr := range []*string{&c.Listen, &c.GossipBind, &c.GossipAdvertise} {
		*addr = input.NormalizeAddress(*addr)
	}
	c.Token = strings.TrimSpace(c.Token) // files and shells add a line break
	switch {
	case len(c.Command) == 0:
		return errors.New("the command is missing: use `limpet agent --state memory|disk [flags] -- CMD ARGS...`")
	case c.Token == "":
		return errors.New("the token is missing: create one with `limpet token create`")
	case c.DataDir == "":
		return errors.New("data-dir is empty: set a directory that is stored with the state of the worker")
	case c.State.Check() != nil:
		return c.State.Check()
	case c.Restart != RestartAlways && c.Restart != RestartOnFailure && c.Restart != RestartNever:
		return fmt.Errorf("restart is %q: must be always, on-failure or never", c.Restart)
	case c.DrainTimeout < 0:
		return fmt.Errorf("drain-timeout is %v: must not be negative", c.DrainTimeout)
	case c.RestartMax < 0:
		return fmt.Errorf("restart-max is %v: must not be negative", c.RestartMax)
	case c.StopTimeout < 0:
		return fmt.Errorf("stop-timeout is %v: must not be negative", c.StopTimeout)
	case c.Identity != strings.TrimSpace(c.Identity):
		return fmt.Errorf("identity is %q: must not start or end with a space", c.Identity)
	}
	if _, _, err := net.SplitHostPort(c.Listen); err != nil {
		return fmt.Errorf("listen is %q: must be host:port", c.Listen)
	}
	if _, err := exec.LookPath(c.Command[0]); err != nil { // check this before the agent registers or writes anything
		return startError(c.Command[0], err)
	}
	return nil
}
