package peers

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// Run measures what the command line args selects. It writes its progress to log, and the tables to out. After an error,
// the tables have the turns that were finished. Failed calls are an error too, but don't end the measurement.
//
// The working directory must be the root of the repository, where scripts/deps.sh has installed the peers.
func Run(ctx context.Context, args []string, sdks SDKs, out, log io.Writer) error {
	o, err := parseOptions(args, log)
	if errors.Is(err, flag.ErrHelp) {
		return nil
	} else if err != nil {
		return err
	}
	if !slices.Equal(systemsOf(o.paths), []string{limpet}) {
		if err = checkIsolation(); err != nil {
			return err
		}
	}
	setting, err := describeSetting(ctx, o)
	if err != nil {
		return err
	}
	if o.syncDelay > 0 {
		if err = testbed.DelaySyncs(o.syncDelay); err != nil {
			return err
		}
		setting += fmt.Sprintf(" Each sync to disk is delayed by %v.", o.syncDelay)
	}
	began := time.Now()
	measured, streamed := results{}, streamResults{}
	err = measureRounds(ctx, o, sdks, measured, streamed, log)
	fmt.Fprintf(log, "ended after %v\n\n", time.Since(began).Round(time.Second))
	fmt.Fprintln(out, setting)
	isStreams := func(p path) bool { return p.name == streamsPath }
	if len(measured) > 0 {
		fmt.Fprint(out, "\n", measured.markdown(slices.DeleteFunc(slices.Clone(o.paths), isStreams)))
	}
	if len(streamed) > 0 {
		fmt.Fprint(out, "\n", streamed.markdown(o.paths[slices.IndexFunc(o.paths, isStreams)]))
	}
	if err == nil && len(measured.failures(o.paths)) > 0 {
		return errors.New("some calls have failed")
	}
	return err
}

func measureRounds(ctx context.Context, o *options, sdks SDKs, measured results, streamed streamResults, log io.Writer) error {
	for round := range o.rounds {
		for _, p := range o.paths {
			for _, system := range testbed.InTurn(p.systems, round) {
				label := fmt.Sprintf("round %d of %d, %s, %s", round+1, o.rounds, p.name, system)
				t := &turn{options: o, sdks: sdks, path: p, system: system}
				t.report = func(text string) { fmt.Fprintf(log, "%s: %s\n", label, text) }
				if err := t.run(ctx, measured, streamed); err != nil {
					return fmt.Errorf("%s: %w", label, err)
				}
			}
		}
	}
	return nil
}

// describeSetting returns a paragraph with the machine, the versions of the selected systems, and the options. It fails
// if the program of a system doesn't run.
func describeSetting(ctx context.Context, o *options) (string, error) {
	programs := map[string]string{limpet: testbed.Program(), restate: restateServer, jetStream: natsServer, baseline: o.baseline}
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
	return slices.DeleteFunc(append(allSystems(), baseline), func(system string) bool {
		return !slices.ContainsFunc(paths, func(p path) bool { return slices.Contains(p.systems, system) })
	})
}
