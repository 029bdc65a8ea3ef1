//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// measureWorkloads runs the workloads of `limpet bench` with three nodes, and measures the limits of the machine.
func measureWorkloads(ctx context.Context, args []string) error {
	flags := newFlags()
	isFull := flags.Bool("full", false, "use large sizes: a million waiting runs, 10,000 workers, 50 kills and ten minutes of overload (30 min)")
	duration := flags.Duration("duration", 10*time.Second, "duration of each measurement")
	only := flags.String("only", "", "run only the measurements whose name begins with this text")
	dir := flags.String("dir", "bench/results", "directory for the results")
	if err := errors.Join(parse(flags, args), os.MkdirAll(*dir, 0o750)); err != nil {
		return err
	}
	table := testbed.NewTable(os.Stdout, "Measurement", "Runs/s")
	for _, workload := range workloads(*isFull, *duration) {
		name, command := workload[0], strings.Fields("bench "+workload[1]+" -o json")
		if !strings.HasPrefix(name, *only) {
			continue
		}
		var out strings.Builder
		cmd := exec.CommandContext(ctx, testbed.Program(), command...)
		cmd.Stdout = &out
		if err := showRun(cmd); err != nil {
			return err
		}
		var result bench.Result
		text := []byte(out.String())
		if err := errors.Join(json.Unmarshal(text, &result), os.WriteFile(filepath.Join(*dir, name+".json"), text, 0o600)); err != nil {
			return err
		}
		table.Row(name, testbed.Number(result.RunsPerSecond, 0))
	}
	fmt.Println("\ntables: bin/limpet bench report --into contributing/workloads.md --images ../docs/img; plots: bin/limpet bench plot")
	return nil
}

// workloads returns the name of each result, and the arguments of `limpet bench` that measure it.
func workloads(isFull bool, duration time.Duration) [][2]string {
	parked, counts, kills, overload, turns := "0,100000", "10,1000", "10", "60s", "1"
	if isFull {
		parked, counts, kills, overload, turns = "0,100000,1000000", "10,1000,10000", "50", "600s", "3"
	}
	timed := " --duration " + duration.String()
	own := " --self-cluster 3" + timed
	return [][2]string{
		// Each ceiling comes directly before the results that are compared with it.
		{"ceiling", "ceiling --outstanding 256" + timed},
		{"throughput-1", "throughput --outstanding 1" + own},
		{"throughput-16", "throughput --outstanding 16" + own},
		{"throughput-64", "throughput --outstanding 64" + own},
		{"throughput-256", "throughput --outstanding 256" + own},
		{"ceiling-bulk", "ceiling --outstanding 1000 --batch 100" + timed},
		{"bulk", "bulk --outstanding 1000 --batch 100" + own},
		{"latency", "latency --rate 500" + own},
		{"dag", "dag" + own},
		{"fanout", "fanout" + own},
		// Nodes keep finished runs in memory for 15 s. So warm up for a longer time, until their number is constant.
		{"backlog", "backlog --self-cluster 3 --warmup 20s --duration 20s --turns " + turns + " --parked " + parked},
		{"workers", "workers --counts " + counts + own},
		{"failover", "failover --self-cluster 3 --kills " + kills},
		{"overload", "overload --self-cluster 3 --duration " + overload},
	}
}

// measureBesideRelease compares the measured program with a release. The arguments after "--" go to `limpet bench throughput`.
func measureBesideRelease(ctx context.Context, args []string) error {
	flags := newFlags()
	release := flags.String("release", "", "version, commit or tag to compare with")
	pairs := flags.Int("pairs", 5, "number of pairs")
	duration := flags.Duration("duration", 5*time.Second, "duration of each measurement")
	loads := flags.String("loads", "1,16,64,256", "numbers of runs in flight, in ascending order")
	_ = flags.Parse(args)
	if *release == "" {
		return errors.New(`no release to compare with: name its version, commit or tag, as in ARGS="-release 0.4.0"`)
	}
	older, err := buildRelease(ctx, *release)
	if err != nil {
		return err
	}
	newer := testbed.Abs(".cache/limpet-worktree") // a copy, so that a build during the measurement doesn't change it
	if err = showRun(exec.CommandContext(ctx, "cp", testbed.Program(), newer)); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, newer, append([]string{
		"bench", "throughput", "--compare", "self:" + older, "self:" + newer, "--restart", "--dir", testbed.Abs(".cache"),
		"--loads", *loads, "--rounds", strconv.Itoa(*pairs), "--duration", duration.String(),
	}, flags.Args()...)...)
	cmd.Stdout = os.Stdout
	return showRun(cmd)
}

// buildRelease returns the program of a commit, a tag, or a release in the table of docs/cluster/restart-and-upgrade.md. It builds each only once.
func buildRelease(ctx context.Context, release string) (string, error) {
	page, err := os.ReadFile("docs/cluster/restart-and-upgrade.md")
	if err != nil {
		return "", err
	}
	if row := regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(release) + " \\| `(\\w+)`").FindSubmatch(page); row != nil {
		release = string(row[1])
	}
	commit, err := testbed.Output(exec.CommandContext(ctx, "git", "rev-parse", "--verify", "--short=12", release+"^{commit}"))
	if err != nil {
		return "", err
	}
	// The release's own Makefile builds it, with its own flags.
	const script = `[ ! -x "$2" ] || exit 0
source=$(mktemp -d "$PWD/.cache/source-XXXXXX")
trap 'rm -rf "$source"' EXIT
git archive "$1" | tar -x -C "$source"
GOFLAGS=-buildvcs=false make -C "$source" build
mv "$source/bin/limpet" "$2"`
	program := testbed.Abs(".cache/limpet-" + commit)
	return program, showRun(exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script, "bash", commit, program))
}
