package lab

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/host/files"
)

// Config contains the settings for a run of the lab.
type Config struct {
	// Scenario is the name of one of the [Scenarios]. If it is empty, the lab injects random faults.
	Scenario string
	// Seed determines the random faults. Duration is how long the lab injects them, and how long the scenarios with
	// gossip observe the cluster. If it is 0, the lab uses [DefaultDuration] or the duration of the scenario.
	Seed     uint64
	Duration time.Duration
	Nodes    int
	// Workers is the number of workers. If it is 0, the lab uses [DefaultWorkers] or the number of the scenario.
	Workers int
	Clients int
	// Languages and Class select the workers and the kind of class in the scenario "classes". By default, it uses all
	// [Languages], and a class that saves as the manual teaches. There, Workers and Clients count for each language.
	Languages []string
	Class     string
	// Times is how often a measured scenario repeats its faults. If it is 0, the scenario uses its own number.
	Times int
	// If IgnoreDelayLimits is set, measured scenarios report their delays, but don't compare them with their limits.
	IgnoreDelayLimits bool
	// Dir is the directory for logs, evidence and the history. Files of the previous run are deleted.
	Dir string
	// Out is the path of the report without .json or .html. If it is empty, the report is in Dir.
	Out string
	// Bin is the tested program, which runs as nodes and agents. Self is this program, which runs as workers. Newer is
	// the program to which the scenario "upgrade" upgrades the nodes.
	Bin, Self, Newer string
	// If Loopback is set, all processes use 127.0.0.1, even if the lab could create network namespaces.
	Loopback bool
	// If Insecure is set, the nodes don't use TLS for clients.
	Insecure    bool
	RaftTimeout time.Duration
	// Log receives messages about the progress, for example a line for each fault.
	Log io.Writer
	// Args contains the arguments with which this program starts itself again to run the same scenario in new
	// namespaces. If it is nil, the arguments of this process are used.
	Args []string
}

const (
	// DefaultDuration is how long the lab injects random faults by default.
	DefaultDuration = 5 * time.Minute
	// DefaultWorkers is the default number of workers.
	DefaultWorkers = 50

	maxWorkers, maxClients = 500, 100
)

// insideNamespacesVariable is the name of an environment variable. It is set in the child process that runs the lab in its own
// namespaces.
const insideNamespacesVariable = "LIMPET_LAB_INSIDE"

// Validate returns an error for the first invalid setting.
func (c *Config) Validate() error {
	switch {
	case c.Scenario != "" && !slices.ContainsFunc(Scenarios(), func(s Scenario) bool { return s.Name == c.Scenario }):
		return fmt.Errorf("--scenario is %q: `limpet lab list` lists the scenarios", c.Scenario)
	case c.Nodes != 3 && c.Nodes != 5:
		return fmt.Errorf("--nodes is %d: must be 3 or 5", c.Nodes)
	case c.Workers < 0 || c.Workers > maxWorkers:
		return fmt.Errorf("--workers is %d: must be 1 to %d", c.Workers, maxWorkers)
	case c.Clients < 1 || c.Clients > maxClients:
		return fmt.Errorf("--clients is %d: must be 1 to %d", c.Clients, maxClients)
	case c.Duration != 0 && c.Duration < time.Second:
		return fmt.Errorf("--duration is %s: must be 1s or more", c.Duration)
	case c.Times < 0:
		return fmt.Errorf("--times is %d: must be 1 or more", c.Times)
	case c.Dir == "":
		return errors.New("--dir is empty: must name a directory for logs and evidence")
	}
	for _, p := range []struct{ flag, program string }{{"bin", c.Bin}, {"newer", c.Newer}} {
		if _, err := exec.LookPath(p.program); p.program != "" && err != nil {
			return fmt.Errorf("--%s is %q: must be an executable program: %w", p.flag, p.program, err)
		}
	}
	return c.validateClasses()
}

// scenario returns the configured scenario. If none is configured, it returns a scenario with random faults.
func (c *Config) scenario() Scenario {
	for _, s := range Scenarios() {
		if s.Name == c.Scenario {
			return s
		}
	}
	return Scenario{Name: "random", run: func(ctx context.Context, l *Lab) error {
		ctx, cancel := context.WithTimeout(ctx, cmp.Or(l.cfg.Duration, DefaultDuration))
		defer cancel()
		l.injectRandomFaults(ctx, l.faultKinds())
		return nil
	}}
}

// Lab is a running scenario: the cluster with its workers and clients, and their records.
type Lab struct {
	cfg             Config
	scenario        Scenario
	dir             string
	hostNetwork     network
	links           *linkFaults // nil if all processes use 127.0.0.1
	cluster         *devcluster.Cluster
	tls             func() *tls.Config // for clients; nil without TLS
	nodes           []*node
	recordedTasks   *taskRecords
	workerProcesses []*workerProcess
	token           string // token of an admin of the first tenant
	secondToken     string // token of the second tenant; empty if there is none
	history         *history.Recorder
	loadClients     *clientGroup
	injector        *injector // nil in named scenarios

	faultCount     atomic.Int64
	lateness       func() Lateness // ends the measurement of how late this machine wakes up processes, and returns the result
	leftOut        []string        // faults that the lab can't inject, because it has no namespaces
	parkingProgram string          // the program whose nodes park keys after parkAfter; empty if there is none
	popularWorker  string          // id of a worker for which clients start many runs

	// A measured scenario that calls a checker itself stores the results here, for the report.
	violations   []check.Violation
	classResults []ClassResult
	portResult   *PortResult

	mu sync.Mutex // protects workerProcesses and writes to the log
}

// Run runs a scenario or random faults, and returns the report. If the scenario uses namespaces and this process can
// create them, Run starts a child process in new namespaces, which runs the scenario. In this case, the returned report
// is nil, because the child has already written it.
func Run(ctx context.Context, cfg Config) (*Report, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	scenario := cfg.scenario()
	why := namespacesError()
	switch {
	case scenario.needsNetwork && why != nil:
		return nil, fmt.Errorf("scenario %q %w: %w", scenario.Name, ErrNoNamespaces, why)
	case scenario.needsNetwork && cfg.Loopback:
		return nil, fmt.Errorf("scenario %q %w: don't use --loopback", scenario.Name, ErrNoNamespaces)
	case cfg.Loopback:
		why = errors.New("--loopback was used")
	case scenario.measure != nil && !scenario.needsNetwork && !scenario.prefersNetwork:
		why = errors.New("the network of the lab would change the delays")
	}
	inside := os.Getenv(insideNamespacesVariable) != ""
	if why == nil && !inside {
		return nil, runInNamespaces(ctx, cfg.Args)
	}
	if inside {
		if err := mountFileSystems(); err != nil {
			return nil, err
		}
	}
	unlock, err := lockDir(cfg.Dir)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unlock() }()
	l := &Lab{cfg: cfg, scenario: scenario}
	if err := l.prepare(why); err != nil {
		return nil, err
	}
	defer l.close()
	return l.run(ctx)
}

// constantError is the type of constant errors, which callers can compare.
type constantError string

func (s constantError) Error() string { return string(s) }

const (
	// ErrChildFailed is the error of [Run] if the child process has failed. The child has already printed the reason.
	ErrChildFailed = constantError("the run in its own namespaces failed")
	// ErrNoNamespaces is the error of [Run] if a scenario needs network namespaces, which this process can't create.
	ErrNoNamespaces = constantError("needs network namespaces")
)

// runInNamespaces starts this program again in new namespaces, and waits until it has ended.
func runInNamespaces(ctx context.Context, args []string) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	if args == nil {
		args = os.Args[1:]
	}
	// Linux kills the child when the thread that started it ends, so keep this thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, self, args...) //nolint:gosec // this program
	cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdout, os.Stderr, append(os.Environ(), insideNamespacesVariable+"=1")
	cmd.SysProcAttr = namespaceAttr()
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 3 * time.Minute
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%w: %w", ErrChildFailed, err)
	}
	return nil
}

// lockDir creates the directory of a run and locks it. A second run would delete the data of the nodes, and the first
// run would report lost runs.
func lockDir(dir string) (unlock func() error, err error) {
	if err := files.CheckOwner(dir); err != nil {
		return nil, fmt.Errorf("--dir: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("--dir: %w", err)
	}
	unlock, err = files.Lock(filepath.Join(dir, "lab.lock"))
	if errors.Is(err, files.ErrLocked) {
		return nil, fmt.Errorf("--dir %q is in use by another run of the lab (%w): wait for that run, or choose another directory", dir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("--dir: %w", err)
	}
	return unlock, nil
}

// prepare creates the directories and the network. If all processes must use 127.0.0.1, useLoopback is the reason.
// Otherwise, it is nil.
func (l *Lab) prepare(useLoopback error) error {
	dir, err := filepath.Abs(l.cfg.Dir)
	if err != nil {
		return fmt.Errorf("--dir: %w", err)
	}
	l.dir = dir
	for _, sub := range []string{"nodes", "journal", "evidence", "agents", "backups", "python-reports"} {
		if err := os.RemoveAll(filepath.Join(dir, sub)); err != nil {
			return fmt.Errorf("--dir: %w", err)
		}
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			return fmt.Errorf("--dir: %w", err)
		}
	}
	old, _ := filepath.Glob(filepath.Join(dir, "*.log"))
	for _, f := range append(old, filepath.Join(dir, CallsFile), filepath.Join(dir, answersFile)) {
		_ = os.Remove(f)
	}
	l.history = history.NewRecorder()
	l.recordedTasks = &taskRecords{dir: filepath.Join(dir, "evidence"), offsets: map[string]int64{}}
	if useLoopback == nil {
		l.links = newLinkFaults(l.cfg.Seed)
		l.hostNetwork, err = newEthernet(l.links)
		return err
	}
	l.hostNetwork = loopback{}
	if l.scenario.measure == nil {
		for _, k := range l.faultKinds() {
			if k.needsNetwork {
				l.leftOut = append(l.leftOut, k.name)
			}
		}
		l.logf("all processes use 127.0.0.1: %v. Left out: %s", useLoopback, strings.Join(l.leftOut, ", "))
	}
	return nil
}

func (l *Lab) journalDir() string { return filepath.Join(l.dir, "journal") }

func (l *Lab) logf(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, _ = fmt.Fprintf(l.cfg.Log, "%8.1fs  %s\n", l.history.Since(time.Now()).Seconds(), fmt.Sprintf(format, args...))
}

// run starts the cluster, runs the scenario, ends all faults, and checks the recorded events.
func (l *Lab) run(ctx context.Context) (*Report, error) {
	s := &l.scenario
	if s.measure != nil {
		l.cfg.Insecure = true // some workers of the scenario don't use TLS
		l.cfg.Times = cmp.Or(l.cfg.Times, s.Times)
	}
	l.cfg.Workers = cmp.Or(l.cfg.Workers, s.Workers, DefaultWorkers)
	if err := l.startNodes(ctx); err != nil {
		return nil, err
	}
	if s.measure == nil {
		if err := l.startAllWorkers(ctx); err != nil {
			return nil, err
		}
		l.logf("%d nodes, %d workers in %d processes", len(l.nodes), l.cfg.Workers, len(l.workerProcesses))
	}
	play, cancel := context.WithCancel(ctx)
	defer cancel()
	if s.withoutClients || s.measure != nil {
		l.loadClients = &clientGroup{lab: l, stop: func() {}}
	} else if err := l.startLoad(play, l.cfg.Clients); err != nil {
		return nil, err
	}
	defer l.loadClients.close()
	watch, unwatch := context.WithCancel(ctx)
	defer unwatch()
	seen := watchLateness(watch)
	l.lateness = func() Lateness {
		unwatch()
		return <-seen
	}
	if s.measure != nil {
		return l.runMeasured(play)
	}
	broken := s.run(play, l)
	if broken != nil {
		l.logf("the scenario failed: %v", broken)
	}
	l.restartStoppedProcesses(ctx)
	return l.checkHistory(ctx, *s, broken)
}

// startNodes creates the nodes and lets them form a cluster.
func (l *Lab) startNodes(ctx context.Context) error {
	l.parkingProgram = l.findParkingProgram()
	if err := l.addNodes(); err != nil {
		return err
	}
	formed, err := l.formCluster(ctx)
	l.token = formed.Token
	return err
}

// formCluster starts the nodes, and waits until they have formed a cluster.
func (l *Lab) formCluster(ctx context.Context) (devcluster.Formed, error) {
	for _, n := range l.nodes {
		if err := l.startNode(n); err != nil {
			return devcluster.Formed{}, err
		}
	}
	return l.cluster.AwaitFormed(ctx)
}

// startAllWorkers starts the configured workers, and waits until the cluster can assign tasks to them.
func (l *Lab) startAllWorkers(ctx context.Context) error {
	if l.cfg.Scenario == "" {
		if err := l.createSecondTenant(ctx); err != nil {
			return err
		}
	}
	if err := l.addWorkerProcesses(); err != nil {
		return err
	}
	for _, w := range l.workerProcesses {
		if err := l.startWorkerProcess(w); err != nil {
			return err
		}
	}
	const patience = 90 * time.Second
	return waitUntil(ctx, patience, "the workers to be live", func() bool {
		all, err := l.workers(ctx)
		live := 0
		for _, w := range all {
			if w.GetLease() == "live" {
				live++
				l.popularWorker = w.GetId()
			}
		}
		return err == nil && live >= l.cfg.Workers && l.secondTenantReady(ctx)
	})
}

// restartStoppedProcesses starts all processes that are not running after the scenario. Then it lets the clients work
// without faults for a few seconds, and stops them.
func (l *Lab) restartStoppedProcesses(ctx context.Context) {
	for _, n := range l.nodes {
		l.startNodeOrLog(n)
	}
	for _, w := range l.workerProcesses {
		if err := l.startWorkerProcess(w); err != nil {
			l.logf("%s does not start: %v", w.Name, err)
		}
	}
	l.history.Add(history.Event{Kind: history.FaultsEnded})
	for _, n := range l.nodes {
		if err := l.awaitNode(ctx, n); err != nil {
			l.logf("%v", err)
		}
	}
	const calm = 3 * time.Second // time with load and without faults, after all faults have ended
	_ = sleep(ctx, calm)
	l.loadClients.stopCalls()
	l.logf("all faults have ended; waiting for all runs to end")
}

// close kills all nodes and worker processes.
func (l *Lab) close() {
	for _, w := range l.workerProcesses {
		w.kill()
	}
	for _, n := range l.nodes {
		n.kill()
		_ = n.conn.Close()
	}
	l.hostNetwork.close()
}
