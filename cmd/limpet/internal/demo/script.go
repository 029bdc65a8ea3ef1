package demo

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// Play kills and restarts the leader, kills and restarts a worker of the runs, and replaces a worker of the
// conversations. Before each fault, it waits until the runs have continued after the previous fault.
func Play(ctx context.Context, d *devcluster.Cluster, chats *Conversations, log io.Writer) error {
	say := func(format string, args ...any) { _, _ = fmt.Fprintf(log, "  "+format+"\n", args...) }
	await := func(what string, condition func(*Report) bool) error { return waitUntil(ctx, d, what, condition) }
	if err := await("every run to have a worker", func(r *Report) bool { return r.Runs > 0 && r.Steps >= 2*r.Runs }); err != nil {
		return err
	}
	if err := chats.awaitReplies(ctx); err != nil {
		return err
	}
	old, err := d.Kill(ctx, devcluster.Leader)
	if err != nil {
		return err
	}
	killed := time.Now()
	now, err := d.Leader(ctx)
	if err != nil {
		return err
	}
	say("killed the leader, %s; %s became leader after %.1f s", old.Name, now, time.Since(killed).Seconds())
	before, err := Read(d)
	if err != nil {
		return err
	}
	if err := await("steps after the election", func(r *Report) bool { return r.Steps >= before.Steps+before.Runs/2 }); err != nil {
		return err
	}
	if _, _, err := d.Restart(ctx, old.Name); err != nil {
		return err
	}
	victim, err := killWithSoftRuns(ctx, d, func(victim string) { say("started %s again; killed the worker %s", old.Name, victim) })
	if err != nil {
		return err
	}
	if _, _, err := d.Restart(ctx, victim); err != nil {
		return err
	}
	say("SOFT runs of %s moved to other workers, and HARD runs wait for it; started it again", victim)
	if err := chats.awaitReplies(ctx); err != nil {
		return err
	}
	say("all conversations stayed warm on their workers")
	if victim, err = chats.replaceWorker(ctx, d); err != nil {
		return err
	}
	say("replaced the worker %s; it saved its conversations, and they continue", victim)
	return nil
}

// killWithSoftRuns kills a worker, and waits until its SOFT runs continue on other workers. If none does, probably
// because the worker had no SOFT runs at this moment, killWithSoftRuns restarts it and tries again, up to 4 times in
// total.
func killWithSoftRuns(ctx context.Context, d *devcluster.Cluster, killed func(victim string)) (victim string, err error) {
	const tries, patience = 4, 20 * time.Second
	for range tries {
		if victim, err = workerWithMostSoftRuns(d); err != nil {
			return "", err
		}
		if _, err = d.Kill(ctx, victim); err != nil {
			return "", err
		}
		killed(victim)
		short, cancel := context.WithTimeout(ctx, patience)
		err = waitUntil(short, d, "SOFT runs to continue on other workers", func(r *Report) bool { return r.SoftMoved > 0 })
		cancel()
		if err == nil || ctx.Err() != nil {
			return victim, err
		}
		if _, _, restart := d.Restart(ctx, victim); restart != nil {
			return "", restart
		}
	}
	return "", err
}

// workerWithMostSoftRuns returns the name of the worker that has executed steps of the most unfinished SOFT runs.
func workerWithMostSoftRuns(d *devcluster.Cluster) (string, error) {
	ends, err := readLines[runRecord](runsFile(d))
	if err != nil {
		return "", err
	}
	over := map[string]bool{}
	for _, e := range ends {
		over[e.Run] = over[e.Run] || e.Over
	}
	best, most := d.Workers[0], 0
	for _, name := range d.Workers {
		done, err := readLines[StepRecord](d.Path(name, countersFile))
		if err != nil {
			return "", err
		}
		here := map[string]bool{}
		for _, l := range done {
			if !l.Hard && !over[l.Run] {
				here[l.Run] = true
			}
		}
		if len(here) > most {
			best, most = name, len(here)
		}
	}
	return best, nil
}

// waitUntil waits like poll until condition returns true, or until the report contains an error, which the caller prints.
func waitUntil(ctx context.Context, d *devcluster.Cluster, what string, condition func(*Report) bool) error {
	return poll(ctx, what, func() (bool, error) {
		r, err := Read(d)
		return err == nil && (!r.OK() || condition(r)), err
	})
}

// poll waits until isDone returns true or an error. After a minute, it returns an error with the text what, which names
// the condition.
func poll(ctx context.Context, what string, isDone func() (bool, error)) error {
	const interval, patience = 50 * time.Millisecond, time.Minute
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		if done, err := isDone(); done || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("waited for %s: %w", what, context.Cause(ctx))
		case <-tick.C:
		}
	}
}
