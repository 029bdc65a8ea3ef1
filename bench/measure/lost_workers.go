//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

const (
	// leadership is the time between two changes of the leader in the part elections.
	leadership       = 6 * time.Second
	withoutCompanion = "LIMPET_COMPANION=false"
)

// lossTrial measures the time from a signal to a worker until its stored key answers on another worker. The workers are the
// probes of tests/libraries/contract. It needs Linux.
type lossTrial struct {
	*testbed.Cluster

	languages []string
	times     int

	table   testbed.Table
	client  *limpet.Client
	classes int // number of classes so far
}

// loss is a way to lose the workers of a class. The class has one key, with the same name.
type loss struct {
	language, title string
	hit             func(*testbed.Worker)
	env             []string
	underAgent      bool
	afterElection   bool

	class  string
	holder *testbed.Worker
	waits  []float64 // in seconds
}

func measureLostWorkers(ctx context.Context, args []string) error {
	t := &lossTrial{}
	flags := newFlags()
	parts := choiceFlag(flags, "parts", "kills", "elections", "cost")
	languages := choiceFlag(flags, "languages", "python", "typescript", "go")
	flags.IntVar(&t.times, "times", 20, "number of measurements of each case")
	if err := parse(flags, args, "times"); err != nil {
		return err
	}
	t.languages, t.table = *languages, testbed.NewTable(os.Stdout, "Worker", "Case", "Median [minimum, maximum]")
	steps := map[string]func(context.Context) error{"kills": t.measureKills, "elections": t.measureElections, "cost": t.measureCompanions}
	for _, part := range *parts {
		err := testbed.RunWithCluster(ctx, &devcluster.Cluster{Balanced: true}, func(ctx context.Context, c *testbed.Cluster) (err error) {
			t.Cluster = c
			if t.client, err = c.NewClient(); err != nil {
				return err
			}
			return steps[part](ctx)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *lossTrial) measureKills(ctx context.Context) error {
	for _, language := range t.languages {
		var losses []*loss
		for i, when := range []string{"", ", just after an election"} {
			losses = append(losses, &loss{language: language, title: "killed" + when, hit: (*testbed.Worker).Kill, afterElection: i == 1})
			if hasCompanion(language) {
				losses = append(losses, &loss{language: language, title: "killed with its companion" + when, hit: killWithChildren, afterElection: i == 1})
			}
		}
		for _, l := range append(losses, &loss{language: language, title: "killed with its agent", hit: killWithChildren, underAgent: true}) {
			err := t.begin(ctx, l, "stored")
			for i := 0; i < t.times && err == nil; i++ {
				err = t.killHolder(ctx, l)
			}
			if err != nil {
				return err
			}
			t.finish(l, "")
		}
	}
	return nil
}

func (t *lossTrial) killHolder(ctx context.Context, l *loss) error {
	spare, err := t.startWorker(ctx, l)
	if err != nil {
		return err
	}
	if !l.afterElection {
		return t.replaceHolder(ctx, l, spare)
	}
	leader, err := t.Kill(ctx, devcluster.Leader)
	if err != nil {
		return err
	}
	if err = t.call(ctx, l); err != nil { // the call ends when there is a new leader
		return err
	}
	if err = t.replaceHolder(ctx, l, spare); err != nil {
		return err
	}
	_, _, err = t.Restart(ctx, leader.Name)
	testbed.Sleep(ctx, 2*time.Second) // so that the node can vote in the next election
	return err
}

// replaceHolder hits the worker that has the key, and records the time until the key answers.
func (t *lossTrial) replaceHolder(ctx context.Context, l *loss, spare *testbed.Worker) error {
	began := time.Now()
	l.hit(l.holder)
	err := t.call(ctx, l)
	l.waits = append(l.waits, time.Since(began).Seconds())
	l.holder.Kill()
	l.holder = spare
	return err
}

func (t *lossTrial) measureElections(ctx context.Context) error {
	transfer := func() error { _, err := t.Command(ctx, "cluster", "transfer-leader"); return err }
	if err := t.loseDuringChanges(ctx, "transferred", transfer); err != nil {
		return err
	}
	return t.loseDuringChanges(ctx, "killed", func() error { _, _, err := t.Restart(ctx, devcluster.Leader); return err })
}

// loseDuringChanges loses workers in all ways while the leader changes. It fails if a living worker loses an instance.
func (t *lossTrial) loseDuringChanges(ctx context.Context, how string, changeLeader func() error) error {
	var losses, living []*loss
	for _, language := range t.languages {
		losses = append(losses, &loss{language: language, title: "killed", hit: killWithChildren})
		if hasCompanion(language) {
			losses = append(losses, &loss{language: language, title: "killed, without a companion", hit: killWithChildren, env: []string{withoutCompanion}})
		}
		losses = append(losses, &loss{language: language, title: "frozen", hit: func(w *testbed.Worker) { w.Signal(syscall.SIGSTOP) }})
		living = append(living, &loss{language: language})
	}
	for _, l := range losses {
		if err := t.begin(ctx, l, "stored"); err != nil {
			return err
		}
	}
	for _, l := range living {
		if err := t.begin(ctx, l, "living"); err != nil {
			return err
		}
	}
	for range t.times {
		if err := t.loseAll(ctx, losses, living, changeLeader); err != nil {
			return err
		}
	}
	for _, l := range living {
		events, err := os.ReadFile(filepath.Join(t.Site().Dir, l.class+".events"))
		if err != nil || strings.Count(string(events), "load") != 1 {
			return errors.Join(fmt.Errorf("the living worker in %s has lost an instance", l.language), err)
		}
		stopWorker(l.holder)
	}
	for _, l := range losses {
		t.finish(l, fmt.Sprintf("leader %s every %v; ", how, leadership))
	}
	return nil
}

// loseAll hits all holders at random moments of one leadership, and changes the leader until all keys have answered.
func (t *lossTrial) loseAll(ctx context.Context, losses, living []*loss, changeLeader func() error) (err error) {
	spares := make([]*testbed.Worker, len(losses))
	for i, l := range losses {
		if spares[i], err = t.startWorker(ctx, l); err != nil {
			return err
		}
	}
	var waits errgroup.Group
	var answered atomic.Int32
	for i, l := range losses {
		waits.Go(func() error {
			defer answered.Add(1)
			testbed.Sleep(ctx, rand.N(leadership)) //nolint:gosec // needs no secure random number
			return t.replaceHolder(ctx, l, spares[i])
		})
	}
	for int(answered.Load()) < len(losses) && err == nil {
		nextChange := time.Now().Add(leadership)
		err = changeLeader()
		for _, l := range living {
			err = errors.Join(err, t.call(ctx, l))
		}
		testbed.Sleep(ctx, time.Until(nextChange))
	}
	err = errors.Join(err, waits.Wait())
	for _, spare := range spares {
		err = errors.Join(err, t.checkFirstLease(ctx, spare))
	}
	return err
}

func (t *lossTrial) checkFirstLease(ctx context.Context, w *testbed.Worker) error {
	out, err := t.Command(ctx, "worker", "get", w.ID, "-o", "json")
	if err != nil {
		return err
	}
	var answer struct{ Worker struct{ Epoch json.Number } }
	if err = json.Unmarshal([]byte(out), &answer); err == nil && answer.Worker.Epoch != "1" {
		return fmt.Errorf("a living worker has lost its lease: %s", out)
	}
	return err
}

// measureCompanions starts workers with and without a companion in turns, while a call waits for them.
func (t *lossTrial) measureCompanions(ctx context.Context) error {
	for _, language := range slices.DeleteFunc(slices.Clone(t.languages), func(language string) bool { return !hasCompanion(language) }) {
		with := &loss{language: language, title: "with a companion"}
		if err := t.begin(ctx, with, "stored"); err != nil {
			return err
		}
		stopWorker(with.holder)
		without := &loss{language: language, title: "without a companion", class: with.class, env: []string{withoutCompanion}}
		var own, shared []float64
		for _, l := range slices.Repeat([]*loss{with, without}, t.times) {
			var answer errgroup.Group
			answer.Go(func() error {
				began := time.Now()
				err := t.call(ctx, l)
				l.waits = append(l.waits, time.Since(began).Seconds())
				return err
			})
			worker, err := t.startWorker(ctx, l)
			if err != nil {
				return err
			}
			if err = answer.Wait(); err != nil {
				return err
			}
			testbed.Sleep(ctx, time.Second) // so that the companion has joined gossip
			for _, pid := range childrenOf(worker.PID()) {
				own = append(own, testbed.ProcessFigure(pid, "status", "RssAnon")/1024)
				shared = append(shared, testbed.ProcessFigure(pid, "status", "RssFile")/1024)
			}
			stopWorker(worker)
		}
		for _, l := range []*loss{with, without} {
			t.table.Row(language, "from the start to the first answer, "+l.title, testbed.Spread(l.waits, 2)+" s")
		}
		t.table.Row(language, "own memory of the companion", testbed.Spread(own, 1)+" MiB")
		t.table.Row(language, "shared memory of the companion", testbed.Spread(shared, 1)+" MiB")
	}
	return nil
}

// begin gives a loss a new class, and a first worker with the key. With the prefix "stored", the probes serve a stored class.
func (t *lossTrial) begin(ctx context.Context, l *loss, prefix string) (err error) {
	t.classes++
	l.class = fmt.Sprint(prefix, t.classes)
	if l.holder, err = t.startWorker(ctx, l); err != nil {
		return err
	}
	return t.call(ctx, l)
}

// finish stops the last worker of a loss, and reports the waits.
func (t *lossTrial) finish(l *loss, prefix string) {
	stopWorker(l.holder)
	t.table.Row(l.language, prefix+l.title, testbed.Spread(l.waits, 2)+" s")
}

func (t *lossTrial) startWorker(ctx context.Context, l *loss) (*testbed.Worker, error) {
	const drainSeconds = "40"
	command := map[string][]string{
		"python":     {testbed.Python, "tests/libraries/contract/probe.py"},
		"typescript": {"node", "sdk/typescript/test/programs/probe.mjs"},
		"go":         {".cache/probe"},
	}[l.language]
	if l.underAgent {
		dir, err := os.MkdirTemp(t.Site().Dir, "agent-")
		if err != nil {
			return nil, err
		}
		command = append([]string{t.Program, "agent", "--state=memory", "--data-dir=" + dir, "--"}, command...)
	}
	return t.StartWorker(ctx, append([]string{"STORE=" + t.Site().Dir}, l.env...), append(command, "worker", l.class, drainSeconds)...)
}

func (t *lossTrial) call(ctx context.Context, l *loss) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	_, err := limpet.NewCaller[json.RawMessage, any](t.client, l.class, "run").Call(ctx, l.class, []byte(`[{"do":"add","text":"1"}]`))
	return err
}

func hasCompanion(language string) bool { return language != "go" }

func stopWorker(w *testbed.Worker) { _ = w.Stop(syscall.SIGTERM, 2*time.Minute) }

// killWithChildren freezes all processes first, so that none can report the end of another one, or restart it.
func killWithChildren(w *testbed.Worker) {
	pids := append([]int{w.PID()}, childrenOf(w.PID())...)
	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		for _, pid := range pids {
			_ = syscall.Kill(pid, signal)
		}
	}
}

// childrenOf also returns the companion of a Python worker, which has detached itself.
func childrenOf(pid int) []int {
	children := slices.Concat(numbersOfThreads(pid, "children")...)
	files, _ := filepath.Glob("/proc/[0-9]*/environ")
	for _, file := range files {
		variables, _ := os.ReadFile(file)
		if slices.Contains(strings.Split(string(variables), "\x00"), fmt.Sprint("LIMPET_COMPANION_DETACH_FROM=", pid)) {
			companion, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			children = append(children, companion)
		}
	}
	return children
}
