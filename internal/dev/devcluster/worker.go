package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// WorkerCommand contains the first arguments with which the program runs as a worker of the demo. The cluster's
// directory and the worker's name follow.
var WorkerCommand = []string{"dev", "demo-worker"} //nolint:gochecknoglobals // a table that is never changed

func (d *Cluster) worker(name string) processSpec {
	args := slices.Concat([]string{d.Program}, WorkerCommand, []string{"--data-dir", d.Dir, "--name", name})
	return processSpec{
		name: name, command: Command{Name: name, Args: args, Log: d.logFile(name)}, worker: true,
		commandMark: "\x00demo-worker\x00--data-dir\x00" + d.Dir + "\x00--name\x00" + name + "\x00",
	}
}

// StartWorkers starts the workers of the demo as children that end with this process. The nodes must have formed a
// cluster.
func (d *Cluster) StartWorkers(names ...string) error {
	d.Workers = names
	if err := d.saveDescription(); err != nil {
		return err
	}
	for _, name := range names {
		if _, err := d.startChild(d.worker(name)); err != nil {
			return err
		}
	}
	return nil
}

// AwaitWorkers waits up to 30 seconds until the cluster can assign tasks to all workers of the demo.
func (d *Cluster) AwaitWorkers(ctx context.Context) error {
	const patience, poll = 30 * time.Second, 25 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tick := time.NewTicker(poll)
	defer tick.Stop()
	token, err := d.Token()
	if err != nil {
		return err
	}
	for {
		missing := slices.Clone(d.Workers)
		err := d.callAdmin(ctx, 0, token, func(ctx context.Context, c limpetv1.AdminClient) error {
			res, err := c.ListWorkers(ctx, &limpetv1.ListWorkersRequest{})
			for _, w := range res.GetWorkers() {
				if w.GetLease() == "live" {
					missing = slices.DeleteFunc(missing, func(name string) bool { return name == w.GetName() })
				}
			}
			return err
		})
		if err == nil && len(missing) == 0 {
			return nil
		}
		select {
		case <-ctx.Done():
			return errors.Join(fmt.Errorf("the workers %s did not register; their logs are %s", strings.Join(missing, ", "), d.Path("gpu-*", "log")), err)
		case <-tick.C:
		}
	}
}

// StopWorkers kills all workers of the demo, also frozen workers and those that another process has started.
func (d *Cluster) StopWorkers() {
	const patience, poll = 5 * time.Second, 20 * time.Millisecond
	left := func() (n int) {
		for _, name := range d.Workers {
			if d.pid(d.worker(name)) != 0 {
				n++
			}
		}
		return n
	}
	for _, name := range d.Workers {
		_ = d.signal(d.worker(name), syscall.SIGKILL)
	}
	for end := time.Now().Add(patience); left() > 0 && time.Now().Before(end); {
		time.Sleep(poll)
	}
	for _, name := range d.Workers {
		_ = os.Remove(d.pidFile(name))
	}
}

// Token returns the token for commands and workers.
func (d *Cluster) Token() (string, error) {
	if token := readValue(d.Path("token")); token != "" {
		return token, nil
	}
	return "", fmt.Errorf("%s has no token yet, because the cluster is still starting; try again", d.Dir)
}
