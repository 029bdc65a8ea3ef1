package peers

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"time"
)

// Run measures what the command line args selects. It writes its progress to log, and the tables to out. After an error,
// the tables have the turns that were finished. Failed calls are an error too, but don't end the measurement.
//
// The working directory must be the root of the repository, where the Makefile has installed the peers.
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
	began := time.Now()
	measured := results{}
	err = measureRounds(ctx, o, sdks, measured, log)
	fmt.Fprintf(log, "ended after %v\n\n", time.Since(began).Round(time.Second))
	if len(measured) > 0 {
		fmt.Fprintf(out, "%s\n\n%s", setting, measured.markdown(o.paths))
	}
	if err == nil && len(measured.failures(o.paths)) > 0 {
		return errors.New("some calls have failed")
	}
	return err
}

func measureRounds(ctx context.Context, o *options, sdks SDKs, measured results, log io.Writer) error {
	for round := range o.rounds {
		for _, p := range o.paths {
			for _, system := range orderOfTurns(p.systems, round) {
				label := fmt.Sprintf("round %d of %d, %s, %s", round+1, o.rounds, p.name, system)
				t := &turn{options: o, sdks: sdks, path: p, system: system}
				t.report = func(text string) { fmt.Fprintf(log, "%s: %s\n", label, text) }
				if err := t.run(ctx, measured); err != nil {
					return fmt.Errorf("%s: %w", label, err)
				}
			}
		}
	}
	return nil
}

// orderOfTurns reverses the systems in every second round, so that a machine that gets slower or faster favors none.
func orderOfTurns(systems []string, round int) []string {
	order := slices.Clone(systems)
	if round%2 == 1 {
		slices.Reverse(order)
	}
	return order
}
