// Package gosdk makes the load of a benchmark with Limpet's Go SDK. Its clients use [limpet.WithPreferLeader].
package gosdk

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/bench"
	limpet "github.com/limpet-dev/limpet/client"
)

const (
	// registerTimeout limits the wait for a worker's registration, because the SDK would try forever.
	registerTimeout = 10 * time.Second
	pollInterval    = time.Millisecond
)

type output struct {
	OK bool `json:"ok"`
}

type task = limpet.StandaloneTask[json.RawMessage, output]

// load has one client for all callers, and one for each worker.
type load struct {
	options  *bench.Options
	workflow string
	clients  []*limpet.Client
	task     *task
	stop     context.CancelFunc
	workers  sync.WaitGroup
}

// Start registers a workflow with an empty task, and starts its workers. It implements [bench.Options.StartSDK].
func Start(ctx context.Context, o *bench.Options, workflow string) (_ bench.SDK, err error) {
	if o.Target.Gzip || o.Target.Plain {
		return nil, &bench.OptionError{Option: "client", Got: "go", Want: "hatchet with --gzip or --plain-client; with --keys, the default is go"}
	}
	ctx, stop := context.WithCancel(ctx)
	l := &load{options: o, workflow: workflow, stop: stop}
	defer func() {
		if err != nil {
			l.Close()
		}
	}()
	if _, l.task, err = l.connect(); err != nil {
		return nil, err
	}
	for number := range o.Workers {
		if err := l.startWorker(ctx, number); err != nil {
			return nil, err
		}
	}
	return l, nil
}

// connect returns a new client and its task.
func (l *load) connect() (*limpet.Client, *task, error) {
	target := l.options.Target
	client, err := limpet.New(
		limpet.WithEndpoints(target.Addrs...), limpet.WithPreferLeader(), limpet.WithToken(target.Token), limpet.WithTLS(target.TLS))
	if err != nil {
		return nil, nil, err
	}
	l.clients = append(l.clients, client)
	var opts []limpet.StandaloneOption
	if strategy, ok := map[string]limpet.Sticky{"soft": limpet.Soft, "hard": limpet.Hard}[l.options.Sticky]; ok {
		opts = append(opts, limpet.WithSticky(strategy))
	}
	if l.options.Keys > 0 {
		opts = append(opts, limpet.WithStickyKey(l.workflow, bench.KeyExpression))
	}
	doNothing := func(limpet.Context, json.RawMessage) (output, error) { return output{OK: true}, nil }
	return client, limpet.NewStandaloneTask(client, l.workflow, doNothing, opts...), nil
}

// startWorker starts a worker that runs until ctx ends, and waits for its registration.
func (l *load) startWorker(ctx context.Context, number int) error {
	client, t, err := l.connect()
	if err != nil {
		return err
	}
	slots := max(limpet.DefaultSlots, 2*l.options.Outstanding/l.options.Workers)
	worker, err := limpet.NewWorker(client, fmt.Sprintf("%s-%d", l.workflow, number), limpet.WithWorkflows(t), limpet.WithSlots(int32(slots))) //nolint:contextcheck // tasks get their own contexts
	if err != nil {
		return err
	}
	ended := make(chan error, 1)
	l.workers.Go(func() { ended <- errors.Join(worker.Run(ctx), ctx.Err()) })
	for timeout := time.After(registerTimeout); worker.ID() == ""; {
		select {
		case err := <-ended:
			return err
		case <-timeout:
			return fmt.Errorf("register a worker: no node has answered within %v", registerTimeout)
		case <-time.After(pollInterval):
		}
	}
	return nil
}

// Run implements [bench.SDK].
func (l *load) Run(ctx context.Context, input string) (completed bool, err error) {
	out, err := l.task.Run(ctx, json.RawMessage(input))
	if _, hasFailed := errors.AsType[*limpet.RunError](err); hasFailed {
		return false, nil
	}
	return out.OK, err
}

// Close implements [bench.SDK].
func (l *load) Close() {
	l.stop()
	l.workers.Wait()
	for _, c := range l.clients {
		_ = c.Close()
	}
}
