//go:build unix

package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const (
	// retryRate is the default of limpet run retry, in runs per second.
	retryRate = 200
	// loadWarmUp is the time before a load is measured.
	loadWarmUp = 5 * time.Second
	// patience limits each wait of the trial.
	patience = 20 * time.Minute
)

// execute runs the tested program with the admin token, and returns its standard output.
func (t *trial) execute(ctx context.Context, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, t.program, args...)
	cmd.Stderr, cmd.Env = &stderr, append(os.Environ(), "LIMPET_TOKEN="+t.token)
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("limpet %s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}

// addresses returns the addresses of all nodes, beginning with the node with the index first.
func (t *trial) addresses(first int) (addrs []string) {
	for n := range t.cluster.Nodes {
		addrs = append(addrs, t.cluster.GRPC((first+n)%t.cluster.Nodes))
	}
	return addrs
}

// command sends a command to the node with an index, or to the others while it is down.
func (t *trial) command(ctx context.Context, node int, args ...string) (string, error) {
	return t.execute(ctx, append(args, "--addr", strings.Join(t.addresses(node), ","))...)
}

// timeCommand prints how long a command takes, and the last line of its output.
func (t *trial) timeCommand(ctx context.Context, when string, args ...string) error {
	began := time.Now()
	out, err := t.command(ctx, 0, args...)
	last := strings.Join(strings.Fields(out[strings.LastIndexByte(out, '\n')+1:]), " ")
	fmt.Printf("%-10s %8s  limpet %-45s %.60s\n", when, since(began), strings.Join(args, " "), last)
	return err
}

func (t *trial) bench(ctx context.Context, args ...string) (string, error) {
	return t.execute(ctx, append([]string{"bench", "--target", t.cluster.HostPort()}, args...)...)
}

// liveLoad keeps 64 runs in flight for a time, and returns the runs per second.
func (t *trial) liveLoad(ctx context.Context, length time.Duration) (float64, error) {
	out, err := t.bench(ctx, "throughput", "--warmup", loadWarmUp.String(), "--duration", length.String())
	if err != nil {
		return 0, err
	}
	found := regexp.MustCompile(`(\d+) runs/s`).FindStringSubmatch(out)
	if found == nil {
		return 0, fmt.Errorf("the benchmark has printed no speed: %s", out)
	}
	speed, _ := strconv.ParseFloat(found[1], 64) // it has only digits
	return speed, nil
}

// awaitEmptyMemory waits until the finished runs have moved to the history.
func (*trial) awaitEmptyMemory(ctx context.Context) error {
	select {
	case <-time.After(65 * time.Second):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// restart stops a node and starts it again, with an empty data directory if losesDisk is true.
func (t *trial) restart(ctx context.Context, n int, losesDisk bool) error {
	d := t.cluster
	if _, err := d.End(ctx, d.Name(n)); err != nil {
		return err
	}
	if err := d.AwaitEnd(ctx, n); err != nil {
		return err
	}
	if losesDisk {
		if err := os.RemoveAll(d.Path(d.Name(n))); err != nil {
			return fmt.Errorf("delete the data of %s: %w", d.Name(n), err)
		}
	}
	if _, err := d.StartAgain(ctx, n); err != nil {
		return err
	}
	_, err := d.AwaitFormed(ctx)
	return err
}

// await waits until isDone returns true. what names the condition in the error.
func await(ctx context.Context, what string, isDone func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for !isDone() {
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w", what, ctx.Err())
		}
	}
	return nil
}
