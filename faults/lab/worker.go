package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/spf13/pflag"

	limpet "github.com/limpet-dev/limpet/client"
)

// WorkerConfig contains the settings of a worker process.
type WorkerConfig struct {
	Name     string
	Count    int    // number of workers; their names are Name.1, Name.2, ...
	Slots    int    // number of slots of each worker
	Evidence string // directory for the records of the workers
	// If Identities is set, each worker keeps its id when the process restarts.
	Identities bool
	// If Gossip is set, the workers take part in gossip.
	Gossip bool
	// Flows contains the names of the workflows that the workers execute. If it is empty, they execute all workflows.
	Flows []string
	// Pause is the time between the starts of two workers.
	Pause time.Duration
	// If Basic is set, the process contains only one worker. It makes only the calls that the published SDKs also make,
	// and has no identity.
	Basic bool
	// If Fragile is set, a basic worker exits after its first failed call.
	Fragile bool
	// If Class is set, the process contains one worker, which serves this kind of [listClass]. Store is the URL of its store.
	// The kind "site" is [portClass].
	Class, Store string
	// If Server is set, the process is no worker, but the server of this instance of [portClass].
	Server string
}

// Bind adds the flags of `limpet lab worker` to a flag set.
func (c *WorkerConfig) Bind(f *pflag.FlagSet) {
	f.StringVar(&c.Name, "name", "", "name of the process")
	f.IntVar(&c.Count, "count", 1, "number of workers")
	f.IntVar(&c.Slots, "slots", workerSlots, "number of slots of each worker")
	f.StringVar(&c.Evidence, "evidence", "", "directory for the records of the workers")
	f.BoolVar(&c.Identities, "identities", true, "keep the id of each worker after a restart")
	f.BoolVar(&c.Gossip, "gossip", false, "take part in gossip")
	f.StringSliceVar(&c.Flows, "flows", nil, "workflows to execute (default: all)")
	f.DurationVar(&c.Pause, "pause", 0, "time between the starts of two workers")
	f.BoolVar(&c.Basic, "basic", false, "use only the calls of the published SDKs")
	f.BoolVar(&c.Fragile, "fragile", false, "with --basic, exit after the first call that fails")
	f.StringVar(&c.Class, "class", "", "serve only this kind of class")
	f.StringVar(&c.Store, "store", "", "with --class, URL of the store")
	f.StringVar(&c.Server, "server", "", "run the server of this instance, and no worker")
}

// args returns the flags that pass this configuration to `limpet lab worker`.
func (c *WorkerConfig) args() []string {
	var given WorkerConfig
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	given.Bind(f)
	given = *c
	var out []string
	f.VisitAll(func(flag *pflag.Flag) {
		value := flag.Value.String()
		if s, ok := flag.Value.(pflag.SliceValue); ok {
			for _, v := range s.GetSlice() {
				out = append(out, "--"+flag.Name+"="+v)
			}
		} else if value != flag.DefValue {
			out = append(out, "--"+flag.Name+"="+value)
		}
	})
	return out
}

// WorkerMain runs the workers of a process until ctx ends.
func WorkerMain(ctx context.Context, cfg *WorkerConfig) error {
	switch {
	case cfg.Server != "":
		return runPortServer(ctx, cfg)
	case cfg.Class == portClassName:
		return runPortWorker(ctx, cfg)
	case cfg.Class != "":
		return runListWorker(ctx, cfg)
	}
	notes, err := newTaskRecorder(cfg.Evidence, cfg.Name, cfg.Slots)
	if err != nil {
		return err
	}
	if cfg.Basic {
		return runBasicWorker(ctx, cfg, notes)
	}
	c, err := limpet.New(limpet.WithLogger(slog.New(slog.NewTextHandler(os.Stderr, nil))))
	if err != nil {
		return err
	}
	flows := newFlows(c, notes)
	var wg sync.WaitGroup
	errs := make([]error, cfg.Count)
	for i := range cfg.Count {
		name := numberedWorkerName(cfg.Name, i)
		opts := []limpet.WorkerOption{
			limpet.WithWorkflows(flows.definitions(cfg.Flows...)...), limpet.WithSlots(int32(cfg.Slots)), limpet.WithDrainTimeout(10 * time.Second),
		}
		if cfg.Identities {
			opts = append(opts, limpet.WithIdentity(name))
		}
		if !cfg.Gossip {
			opts = append(opts, limpet.WithoutGossip())
		}
		w, err := limpet.NewWorker(c, name, opts...)
		if err != nil {
			return err
		}
		wg.Go(func() { errs[i] = runWorker(ctx, c, w, name, opts) })
		_ = sleep(ctx, cfg.Pause)
	}
	wg.Wait()
	return errors.Join(append(errs, c.Close())...)
}

// numberedWorkerName returns the name of worker number i in a process. The first worker has the number 0.
func numberedWorkerName(process string, i int) string { return process + "." + strconv.Itoa(i+1) }

// runWorker runs a worker until ctx ends. If the cluster refuses the worker, for example because its lease was lost,
// runWorker replaces it by a new worker.
func runWorker(ctx context.Context, c *limpet.Client, w *limpet.Worker, name string, opts []limpet.WorkerOption) error {
	for {
		err := w.Run(ctx)
		if err == nil || ctx.Err() != nil {
			return err
		}
		fmt.Fprintf(os.Stderr, "worker %s ended: %v; starting a new one\n", name, err)
		_ = sleep(ctx, time.Second)
		if w, err = limpet.NewWorker(c, name, opts...); err != nil {
			return err
		}
	}
}

func discardLogs() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }
