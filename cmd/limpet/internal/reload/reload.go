// Package reload runs the program of `limpet dev -- CMD`, and restarts it when a source file changes.
//
// Each start of the program is a numbered version, and runs under an agent of its own. The agent knows the program's workers,
// and hands their keys over before it sends any signal. So the hand-over doesn't depend on how a launcher treats signals,
// and child processes of the program, such as a browser, still run during `save`.
//
// Versions never overlap: the next one starts when all processes of the previous one have exited. So a call can't reach
// old code once the new code serves, and the program can bind a fixed port. Calls wait in the cluster in between.
package reload

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/worker/agent"
)

const (
	// After a change, the files must stay unchanged for quietTime, so that a burst of saves causes one restart. The wait ends
	// after maxSettleTime.
	quietTime     = 50 * time.Millisecond
	maxSettleTime = time.Second
	// The user gets a notice if a stop takes longer than stopNoticeTime, or a start longer than startNoticeTime.
	stopNoticeTime  = time.Second
	startNoticeTime = 10 * time.Second
	// problemCheckDelay lets the program's other workers register first.
	problemCheckDelay = time.Second
)

// Config describes a program and its cluster.
type Config struct {
	// Agent is the configuration for the agent of each version. Each agent gets a temporary folder below DataDir.
	Agent agent.Config
	// Env is the environment of the program, to which the agent adds its variables.
	Env   []string
	Files *Files
	// Messages receives the lines that say which version serves.
	Messages io.Writer
	// Interrupts receives the user's Ctrl-C. The first value belongs to the end of the context, and the second kills the program.
	Interrupts <-chan os.Signal
	// FindProblems returns warnings about the cluster. It is called soon after a version has begun to serve.
	FindProblems func(context.Context) []string
}

type reloader struct {
	Config
	watcher    *watcher
	interrupts int
	// problems is the latest result of FindProblems.
	problems []string
}

// Run runs the program until ctx is done. It returns when the program has handed its keys over and has exited.
func Run(ctx context.Context, cfg Config) {
	r := &reloader{Config: cfg}
	r.watcher = newWatcher(cfg.Files, r.say)
	r.say("starting version 1: %s", strings.Join(cfg.Agent.Command, " "))
	for number := 1; ctx.Err() == nil; number++ {
		v := r.start(ctx, number)
		changed := r.awaitChange(ctx, v)
		switch {
		case len(changed) > 0 && v.hasEnded():
			r.say("%s changed; starting version %d", summarize(changed), number+1)
		case len(changed) > 0:
			r.say("%s changed; version %d hands over to version %d", summarize(changed), number, number+1)
		case !v.hasEnded():
			r.say("version %d hands its keys over; a second Ctrl-C kills it", number)
		}
		r.watcher.calls.beginStop()
		r.stop(v)
		r.watcher.changes() // the next version contains the saves during the stop
	}
}

func (r *reloader) say(format string, args ...any) {
	_, _ = fmt.Fprintln(r.Messages, "limpet dev: "+input.Line(fmt.Sprintf(format, args...)))
}

// version is one start of the program.
type version struct {
	number  int
	signals chan os.Signal
	// The agent's reports arrive in serving, draining and drained.
	serving  chan string
	draining chan *limpetv1.DrainInfo
	drained  chan struct{}
	// ended is closed when the agent has returned. Then code is the program's exit code, and outcome describes its end.
	ended   chan struct{}
	code    int
	outcome string
}

func (v *version) hasEnded() bool {
	select {
	case <-v.ended:
		return true
	default:
		return false
	}
}

// offer sends a value unless the channel is full.
func offer[T any](to chan<- T, value T) {
	select {
	case to <- value:
	default:
	}
}

func (r *reloader) start(ctx context.Context, number int) *version {
	const workers, signals = 16, 3 // three signals begin the drain, end it, and kill
	v := &version{
		number: number, signals: make(chan os.Signal, signals), serving: make(chan string, workers),
		draining: make(chan *limpetv1.DrainInfo, 1), drained: make(chan struct{}), ended: make(chan struct{}),
	}
	cfg := r.Agent
	cfg.State, cfg.Restart, cfg.NoGossip, cfg.Signals = agent.StateMemory, agent.RestartNever, true, v.signals
	cfg.Dev = &agent.DevMode{
		Env:        r.Env,
		OnServing:  func(name string) { offer(v.serving, name) },
		OnAttempt:  r.watcher.calls.record,
		OnDraining: func(d *limpetv1.DrainInfo) { offer(v.draining, d) },
		OnDrained:  func() { close(v.drained) },
		OnExit:     func(how string) { v.outcome = how },
	}
	r.watcher.beginStart()
	go func() {
		defer close(v.ended)
		defer r.watcher.calls.endVersion()
		var err error
		if v.code, err = runAgent(context.WithoutCancel(ctx), cfg); err != nil {
			v.code, v.outcome = 1, "failed: "+err.Error()
		}
	}()
	return v
}

// runAgent runs an agent with a new data directory. So it has a new identity, and never waits for the lease of an earlier one.
func runAgent(ctx context.Context, cfg agent.Config) (code int, err error) {
	if cfg.DataDir, err = os.MkdirTemp(cfg.DataDir, "dev-agent-"); err != nil {
		return 0, fmt.Errorf("create the directory of the agent: %w", err)
	}
	defer func() { _ = os.RemoveAll(cfg.DataDir) }()
	// SIGTERM ends `go run` before it has deleted its build. A GOTMPDIR of the user comes later, and so takes precedence.
	cfg.Dev.Env = append([]string{"GOTMPDIR=" + cfg.DataDir}, cfg.Dev.Env...)
	return agent.Run(ctx, cfg)
}

// awaitChange prints the status changes of a version, until files have changed. It returns their paths, or nil if ctx is done.
func (r *reloader) awaitChange(ctx context.Context, v *version) []string {
	ended, announced := v.ended, map[string]bool{}
	scan, slowStart := time.After(r.watcher.pause), time.After(startNoticeTime)
	var problemCheck <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case name := <-v.serving:
			r.watcher.endStart()
			if !announced[name] && ended != nil {
				r.say("version %d serves now (worker %s, code of %s)", v.number, name, r.watcher.start.began.Format(time.TimeOnly))
				problemCheck = time.After(problemCheckDelay)
			}
			announced[name], slowStart = true, nil
		case <-problemCheck:
			r.printNewProblems(ctx)
		case <-slowStart:
			r.say("version %d runs, but has not started a worker yet; calls wait", v.number)
		case <-ended:
			r.watcher.endStart()
			r.say("version %d %s; no code serves, and calls wait; save a file to start again", v.number, v.outcome)
			ended, slowStart, problemCheck = nil, nil, nil
		case <-scan:
			if changed := r.watcher.changes(); len(changed) > 0 {
				r.awaitQuiet()
				return changed
			}
			scan = time.After(r.watcher.pause)
		}
	}
}

func (r *reloader) printNewProblems(ctx context.Context) {
	problems := r.FindProblems(ctx)
	for _, text := range problems {
		if !slices.Contains(r.problems, text) {
			r.say("warning: %s", text)
		}
	}
	r.problems = problems
}

func (r *reloader) awaitQuiet() {
	for end := time.Now().Add(maxSettleTime); time.Now().Before(end); {
		if time.Sleep(quietTime); len(r.watcher.changes()) == 0 {
			return
		}
	}
}

// stop hands the keys of a version over, and waits until its processes have exited.
func (r *reloader) stop(v *version) {
	if v.hasEnded() {
		return
	}
	offer[os.Signal](v.signals, syscall.SIGTERM)
	began, drained := time.Now(), v.drained
	var slowExit <-chan time.Time
	silence := time.After(2 * stopNoticeTime)
	var waitsFor string
	for {
		select {
		case d := <-v.draining:
			if now := describeDrain(d); time.Since(began) > stopNoticeTime && now != waitsFor {
				left := max(0, r.Agent.DrainTimeout-time.Since(began)).Round(time.Second)
				r.say("version %d waits for %s, for up to %s (--drain-timeout)", v.number, now, left)
				waitsFor = now
			}
		case <-silence:
			if waitsFor == "" && drained != nil {
				r.say("version %d waits for an answer of the cluster, for up to %s (--drain-timeout)", v.number, r.Agent.DrainTimeout)
			}
		case <-drained:
			if time.Since(began) >= r.Agent.DrainTimeout && waitsFor != "" {
				r.say("version %d has not finished %s; running calls start again, and their keys lose what wasn't stored or saved", v.number, waitsFor)
			}
			drained, slowExit = nil, time.After(stopNoticeTime)
		case <-slowExit:
			r.say("version %d still runs after SIGTERM, and is killed in %s", v.number, max(0, r.Agent.StopTimeout-stopNoticeTime))
		case <-r.Interrupts:
			if r.interrupts++; r.interrupts > 1 {
				offer[os.Signal](v.signals, syscall.SIGTERM)
				offer[os.Signal](v.signals, syscall.SIGTERM)
			}
		case <-v.ended:
			if v.code != 0 {
				r.say("version %d %s", v.number, v.outcome)
			}
			return
		}
	}
}

// describeDrain names the calls and keys that a drain waits for.
func describeDrain(d *limpetv1.DrainInfo) string {
	var runs, keys []string
	for _, b := range d.GetBlockers() {
		runs = append(runs, b.GetWorkflow())
	}
	for _, k := range d.GetKeyBlockers() {
		keys = append(keys, k.GetName())
	}
	switch {
	case len(keys) == 0:
		return summarize(runs)
	case len(runs) == 0:
		return "the key " + summarize(keys)
	}
	return fmt.Sprintf("%s (key %s)", summarize(runs), summarize(keys))
}

// summarize joins the first names of a list, and counts the others.
func summarize(names []string) string {
	const most = 3
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}
