package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/demo"
)

// newDemoWorker returns the hidden command that the worker processes of the demo run.
func newDemoWorker() *cobra.Command {
	var dir, name string
	cmd := &cobra.Command{
		Use: "demo-worker", Hidden: true, Args: cobra.NoArgs, Short: "A worker of the demo",
		RunE: func(cmd *cobra.Command, _ []string) error { return demo.WorkerMain(cmd.Context(), dir, name) },
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "data directory of the cluster")
	cmd.Flags().StringVar(&name, "name", "", "name of the worker")
	return cmd
}

// startDemo starts the sample workers, and then the runs.
func (d *devCommand) startDemo(ctx context.Context) (*demo.Load, error) {
	workers := demo.Workers()
	if d.checkRuns {
		workers = append(workers, demo.ChatWorkers()...)
	}
	if err := d.cluster.StartWorkers(workers...); err != nil {
		return nil, err
	}
	if err := d.cluster.AwaitWorkers(ctx); err != nil {
		return nil, err
	}
	return demo.StartLoad(ctx, &d.cluster, d.demoOptions)
}

// killAndCheckRuns kills the leader and a worker, replaces a worker of the conversations, waits for the runs to end, and
// prints the results. It returns an error if data was lost.
func (d *devCommand) killAndCheckRuns(ctx context.Context, load *demo.Load) error {
	const patience = 2 * time.Minute
	_, _ = fmt.Fprintln(d.io.out, "\nKilling the leader and a worker:")
	chats, err := demo.StartConversations(ctx, &d.cluster, d.demoOptions.Step/2)
	if err != nil {
		return err
	}
	defer func() { _ = chats.Close() }()
	err = demo.Play(ctx, &d.cluster, chats, d.io.out)
	if err == nil {
		ending, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		err = load.Finish(ending)
	}
	r, unread := demo.Read(&d.cluster)
	if unread != nil {
		return errors.Join(err, unread)
	}
	_, _ = fmt.Fprintln(d.io.out)
	summary, problem := chats.Summary()
	if err = cmp.Or(err, problem); err == nil {
		_, _ = fmt.Fprintln(d.io.out, summary)
	}
	r.Print(d.io.out)
	if err == nil && !r.OK() {
		err = errors.New("the demo lost data")
	}
	return err
}
