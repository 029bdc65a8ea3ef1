//go:build unix

package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// throughputCase is the only case whose samples are runs per second. The others are milliseconds.
const throughputCase = "one worker"

// sdkProgram runs twice, with the arguments "worker" and "caller". Its caller accepts the request [CASE, SECONDS], repeats
// the case for this time, and answers with the samples.
type sdkProgram struct {
	command []string
	cases   []string // the other cases are compared with the first one
}

func sdkPrograms() map[string]sdkProgram {
	return map[string]sdkProgram{
		"python-1": {
			[]string{".cache/venv-1/bin/python", testbed.Workers + "plain_cases.py"},
			[]string{"aio_run()", "run()", throughputCase},
		},
		"python": {
			[]string{testbed.Python, testbed.Workers + "class_cases.py"},
			[]string{"aio_run()", "run()", "class call", "first word", throughputCase},
		},
		"typescript": {
			[]string{"node", "--import", testbed.TypeScriptLoader, testbed.Workers + "cases.mts"},
			[]string{"run()", "class call", "first word", throughputCase},
		},
	}
}

// sdkCase is a case of one SDK, with its results.
type sdkCase struct {
	sdk, name string
	caller    *testbed.Caller
	medians   []float64 // of each turn
	samples   int
}

// measureSDKs measures the published SDKs and the libraries for classes. Each round gives every case one turn, so a change
// in the speed of the machine affects all cases alike.
func measureSDKs(ctx context.Context, args []string) error {
	flags := newFlags()
	sdks := choiceFlag(flags, "sdks", "python-1", "python", "typescript")
	rounds := flags.Int("rounds", 9, "number of turns of each case")
	duration := flags.Duration("duration", 300*time.Millisecond, "minimum duration of a turn")
	onlyLatency := flags.Bool("only-latency", false, "don't measure the runs per second of a worker")
	if err := parse(flags, args, "rounds"); err != nil {
		return err
	}
	return testbed.RunWithCluster(ctx, &devcluster.Cluster{Balanced: true}, func(ctx context.Context, c *testbed.Cluster) error {
		var cases []*sdkCase
		for _, sdk := range *sdks {
			program := sdkPrograms()[sdk]
			caller, _, err := startCallerAndWorker(ctx, c, program.command, append(slices.Clip(program.command), "worker"))
			if err != nil {
				return err
			}
			for _, name := range program.cases {
				if name != throughputCase || !*onlyLatency {
					cases = append(cases, &sdkCase{sdk: sdk, name: name, caller: caller})
				}
			}
		}
		if err := takeTurns(cases, *rounds, *duration); err != nil {
			return err
		}
		printSDKCases(cases)
		return nil
	})
}

// startCallerAndWorker starts a program with the argument "caller", and a worker that must run until the end.
func startCallerAndWorker(ctx context.Context, c *testbed.Cluster, program, workerCommand []string) (*testbed.Caller, *testbed.Worker, error) {
	caller, err := c.StartCaller(ctx, append(slices.Clip(program), "caller")...)
	if err != nil {
		return nil, nil, err
	}
	worker, err := c.StartWorker(ctx, nil, workerCommand...)
	if err != nil {
		return nil, nil, err
	}
	c.Site().Require(worker.Name, worker.Process)
	return caller, worker, nil
}

func takeTurns(cases []*sdkCase, rounds int, duration time.Duration) error {
	const warmUpSeconds = 0.5
	for _, c := range cases {
		if err := c.caller.Ask(nil, c.name, warmUpSeconds); err != nil {
			return fmt.Errorf("%s: %w", c.sdk, err)
		}
	}
	for round := range rounds {
		for _, c := range testbed.InTurn(cases, round) {
			var samples []float64
			if err := c.caller.Ask(&samples, c.name, duration.Seconds()); err != nil {
				return fmt.Errorf("%s: %w", c.sdk, err)
			}
			c.medians = append(c.medians, testbed.Median(samples))
			c.samples += len(samples)
		}
	}
	return nil
}

func printSDKCases(cases []*sdkCase) {
	table := testbed.NewTable(os.Stdout, "SDK", "Case", "Median [minimum, maximum] of the turns", "Ratio", "Samples")
	first := cases[0]
	for _, c := range cases {
		if c.sdk != first.sdk {
			first = c
		}
		unit, ratio := " ms", testbed.Number(testbed.Median(testbed.Ratios(c.medians, first.medians)), 2)
		if c.name == throughputCase {
			unit, ratio = " runs/s", ""
		}
		table.Row(c.sdk, c.name, testbed.Spread(c.medians, 1)+unit, ratio, c.samples)
	}
	fmt.Println("\nThe figure of a turn is its median. The ratio compares each turn with the first case of the same SDK in the same round.")
}
