package peers

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench"
)

// describeSetting returns a paragraph with the machine, the versions of the selected systems, and the options. It fails
// if the program of a system doesn't run.
func describeSetting(ctx context.Context, o *options) (string, error) {
	programs := map[string]string{limpet: o.program, restate: restateServer, jetStream: natsServer}
	var versions []string
	for _, system := range systemsOf(o.paths) {
		version, err := exec.CommandContext(ctx, programs[system], "--version").Output()
		if err != nil {
			return "", fmt.Errorf("run %s --version: %w", programs[system], err)
		}
		versions = append(versions, strings.TrimSpace(string(version)))
	}
	m := bench.ThisMachine()
	return fmt.Sprintf("Measured %s on %d cores (%s), load average %.1f before the start, with three nodes of %s. "+
		"Rounds: %d. Each measurement takes %v, after a warm-up that calls each key and takes at least %v.",
		time.Now().Format(time.DateOnly), m.Cores, m.CPU, m.Load1, strings.Join(versions, "; "),
		o.rounds, o.duration, o.warmup), nil
}

// systemsOf returns the systems that have at least one of the paths.
func systemsOf(paths []path) []string {
	return slices.DeleteFunc(allSystems(), func(system string) bool {
		return !slices.ContainsFunc(paths, func(p path) bool { return slices.Contains(p.systems, system) })
	})
}
