// Package testbed contains what all measurements of bench/measure share: a directory with processes and a cluster,
// quantiles, and tables. The working directory must be the root of the repository.
package testbed

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// Paths of the workers and callers in other languages, and of the programs that run them.
const (
	Workers = "bench/measure/workers/"
	Python  = ".cache/venv/bin/python"
	// TypeScriptLoader lets Node.js run TypeScript without a build.
	TypeScriptLoader = "./sdk/typescript/node_modules/tsx/dist/loader.mjs"
)

// Program returns the absolute path of the measured program, which is LIMPET_BIN or bin/limpet.
func Program() string { return Abs(cmp.Or(os.Getenv("LIMPET_BIN"), "bin/limpet")) }

// Abs returns the absolute form of a path, or the path itself if the working directory is unknown.
func Abs(path string) string {
	abs, _ := filepath.Abs(path)
	return cmp.Or(abs, path)
}

// Site owns the directory and the processes of a measurement. Only one goroutine at a time may use it.
type Site struct {
	Dir string

	cancel   context.CancelCauseFunc
	cleanups []func()
}

// Run calls measure with a new site. Then it stops the site's processes, the latest first, and deletes its directory. An
// error of measure gets the last lines of the logs.
func Run(ctx context.Context, measure func(context.Context, *Site) error) error {
	forgetOtherClusters()
	dir, err := os.MkdirTemp(Abs(".cache"), "measure-") // the temporary directory may be in memory, where syncs take no time
	if err != nil {
		return err
	}
	s := &Site{Dir: dir}
	ctx, s.cancel = context.WithCancelCause(ctx)
	defer func() {
		s.cancel(nil)
		for _, cleanup := range slices.Backward(s.cleanups) {
			cleanup()
		}
		_ = os.RemoveAll(dir)
	}()
	if err = measure(ctx, s); ctx.Err() != nil {
		return context.Cause(ctx)
	} else if err != nil {
		logs, _ := filepath.Glob(s.Log("*"))
		return fmt.Errorf("%w%s", err, tailsOf(logs...))
	}
	return nil
}

// forgetOtherClusters removes the environment variables that could lead a worker or a command to another cluster.
func forgetOtherClusters() {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		isSetting := strings.HasPrefix(name, "LIMPET_") || strings.HasPrefix(name, "HATCHET_CLIENT_")
		if isSetting && name != "LIMPET_BIN" && name != "LIMPET_COMPANION" {
			_ = os.Unsetenv(name)
		}
	}
}

// AtClose adds a function that [Run] calls at the end.
func (s *Site) AtClose(cleanup func()) { s.cleanups = append(s.cleanups, cleanup) }

// Log returns the path of the file with the output of a process.
func (s *Site) Log(name string) string { return filepath.Join(s.Dir, name+".log") }

// Start starts a process, which the caller may stop. The variables in env are added to its environment.
func (s *Site) Start(name string, env []string, args ...string) (*devcluster.Process, error) {
	process, err := devcluster.Command{Name: name, Args: args, Env: env, Log: s.Log(name)}.Start()
	if err == nil {
		s.AtClose(process.Kill)
	}
	return process, err
}

// Launch is like [Site.Start], for a process that must run until the end. If it ends earlier, the context of [Run] ends.
func (s *Site) Launch(name string, env []string, args ...string) error {
	process, err := s.Start(name, env, args...)
	if err == nil {
		s.Require(name, process)
	}
	return err
}

// Require ends the context of [Run] when a process ends.
func (s *Site) Require(name string, process *devcluster.Process) {
	go func() {
		<-process.Done()
		s.cancel(fmt.Errorf("%s has ended with exit code %d%s", name, process.ExitCode(), tailsOf(s.Log(name))))
	}()
}

func tailsOf(logs ...string) string {
	const maxLines = 10
	var tails strings.Builder
	for _, log := range logs {
		if text, _ := os.ReadFile(log); len(text) > 0 {
			lines := strings.Split(strings.TrimSpace(string(text)), "\n")
			fmt.Fprintf(&tails, "\n%s ends with:\n  %s", filepath.Base(log), strings.Join(lines[max(0, len(lines)-maxLines):], "\n  "))
		}
	}
	return tails.String()
}

// Sleep waits for a duration, or until ctx ends.
func Sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
}

// Retry calls try until it succeeds, patience has passed, or ctx ends. It returns the last error.
func Retry(ctx context.Context, patience time.Duration, try func() error) error {
	const pause = 50 * time.Millisecond
	for end := time.Now().Add(patience); ; Sleep(ctx, pause) {
		if err := try(); err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
	}
}

// Await waits up to 20 minutes until isDone returns true. The error names the goal.
func Await(ctx context.Context, goal string, isDone func() bool) error {
	return Retry(ctx, 20*time.Minute, func() error {
		if isDone() {
			return nil
		}
		return fmt.Errorf("gave up waiting for %s", goal)
	})
}
