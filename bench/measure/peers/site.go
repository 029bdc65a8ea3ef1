package peers

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/internal/devcluster"
)

// site owns the directory and the processes of a turn.
type site struct {
	dir      string
	cancel   context.CancelCauseFunc
	cleanups []func()
}

// open creates the directory. The returned context ends when a process of [site.launch] ends. The caller must call
// [site.close].
func (s *site) open(ctx context.Context) (context.Context, error) {
	cache, err := filepath.Abs(".cache") // the temporary directory may be in memory, where syncs take no time
	if err != nil {
		return nil, err
	}
	if s.dir, err = os.MkdirTemp(cache, "peer-bench-"); err != nil {
		return nil, err
	}
	ctx, s.cancel = context.WithCancelCause(ctx)
	return ctx, nil
}

// close stops all parts, the latest first, and deletes the directory.
func (s *site) close() {
	s.cancel(nil)
	for _, cleanup := range slices.Backward(s.cleanups) {
		cleanup()
	}
	_ = os.RemoveAll(s.dir)
}

func (s *site) atClose(cleanup func()) { s.cleanups = append(s.cleanups, cleanup) }

// launch starts a process. The variables in env are added to its environment.
func (s *site) launch(name string, env []string, args ...string) error {
	log := filepath.Join(s.dir, name+".log")
	process, err := devcluster.Command{Name: name, Args: args, Env: env, Log: log}.Start()
	if err != nil {
		return err
	}
	s.atClose(process.Kill)
	go func() {
		<-process.Done()
		s.cancel(fmt.Errorf("%s has ended with exit code %d%s", name, process.ExitCode(), logTail(log)))
	}()
	return nil
}

// launchNode starts a node of a peer. Its last argument is the name of a file that contains config.
func (s *site) launchNode(n int, config string, args ...string) error {
	name := "node-" + strconv.Itoa(n+1)
	file := filepath.Join(s.dir, name+".conf")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		return err
	}
	return s.launch(name, []string{"DO_NOT_TRACK=true"}, append(args, file)...)
}

// logTails returns the last lines of all logs. An error needs them, because close deletes the logs.
func (s *site) logTails() string {
	var tails strings.Builder
	logs, _ := filepath.Glob(filepath.Join(s.dir, "*.log"))
	for _, log := range logs {
		tails.WriteString(logTail(log))
	}
	return tails.String()
}

func logTail(file string) string {
	const maxLines = 10
	text, _ := os.ReadFile(file)
	if len(text) == 0 {
		return ""
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return fmt.Sprintf("\n%s ends with:\n  %s", filepath.Base(file), strings.Join(lines[max(0, len(lines)-maxLines):], "\n  "))
}
