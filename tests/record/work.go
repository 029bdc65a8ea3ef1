package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
)

// distant is longer than any test of the recorded data continues.
const distant = 30 * 24 * time.Hour

// message is the input and the output of all workflows.
type message struct {
	Text string `json:"text"`
	// Waits makes the run stay unfinished.
	Waits bool `json:"waits,omitempty"`
}

// work has the workflows and classes of the recording, and starts their runs. classes.go has the part about classes.
type work struct {
	*recording
	classes

	echo, bill, paused, inbox *limpet.StandaloneTask[message, message]
	hard                      *limpet.Workflow[message]
	workers                   []*limpet.Worker
	failedRun                 string // from the first round
}

func newWork(r *recording) *work {
	w := &work{recording: r, classes: newClasses(r.sdk)}
	repeat := func(ctx limpet.Context, in message) (message, error) {
		ctx.Log("Zeile ä 漢字 %s", in.Text)
		return in, nil
	}
	w.echo = limpet.NewStandaloneTask(r.sdk, "echo", repeat, limpet.WithSticky(limpet.Soft))
	w.paused = limpet.NewStandaloneTask(r.sdk, "paused", repeat)
	w.bill = limpet.NewStandaloneTask(r.sdk, "bill", func(ctx limpet.Context, in message) (message, error) {
		if ctx.RetryCount() == 0 {
			return in, errors.New("card declined")
		}
		return in, nil
	})
	w.hard = limpet.NewWorkflow[message](r.sdk, "hard", limpet.WithSticky(limpet.Hard),
		limpet.WithCleanup(func(context.Context, limpet.EndedRun) error { return nil }))
	first := limpet.NewTask(w.hard, "first", func(ctx limpet.Context, in message) (message, error) {
		return w.echo.Run(ctx, in, limpet.WithRunSticky(true))
	})
	limpet.NewTask(w.hard, "second", func(_ limpet.Context, in message) (message, error) {
		if in.Waits {
			return in, limpet.RetryAfter(errors.New("not yet"), time.Hour)
		}
		return in, nil
	}, limpet.WithParents(first), limpet.WithRetries(1))
	w.inbox = limpet.NewStandaloneDurableTask(r.sdk, "inbox", readInbox, limpet.WithEvictAfter(time.Millisecond))
	return w
}

// readInbox reads two events whose scope is the text. If in.Waits is true, it waits for a third one.
func readInbox(ctx limpet.DurableContext, in message) (message, error) {
	_, err := limpet.Memo(ctx, "plan", func() (string, error) { return in.Text, nil })
	for n := 0; err == nil && (n < 2 || in.Waits); n++ {
		err = ctx.WaitForEvent("mail", nil, limpet.WithScope(in.Text), limpet.WithLookBack(time.Hour))
	}
	return in, err
}

// restoreAbsentWorker restores a backup with a worker that has an identity, and never connects again. It saves the backup at path.
func (w *work) restoreAbsentWorker(ctx context.Context, path string) error {
	worker, err := limpet.NewWorker(w.sdk, "absent", limpet.WithWorkflows(w.echo), limpet.WithIdentity("absent"), limpet.WithoutGossip())
	if err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- worker.Run(running) }()
	err = w.awaitLiveWorkers(ctx, 1)
	stop()
	if err := errors.Join(err, <-ended); err != nil {
		return err
	}
	return inOrder(ctx, w.command("snapshot", "save", path), w.command("snapshot", "restore", path, "--yes"))
}

// startWorkers starts two workers in this process. The caller must call stop after the nodes have ended.
func (w *work) startWorkers(ctx context.Context) (stop func(), err error) {
	for _, name := range []string{"worker-1", "worker-2"} {
		worker, err := limpet.NewWorker(w.sdk, name, limpet.WithWorkflows(w.echo, w.bill, w.paused, w.inbox, w.hard), limpet.WithClasses(w.all...),
			limpet.WithIdentity(name), limpet.WithoutGossip(), limpet.WithDrainTimeout(time.Millisecond), limpet.WithDisk(w.cluster.Path(diskName)),
			limpet.WithResources(map[string]float64{"gpu": 24}))
		if err != nil {
			return nil, err
		}
		w.workers = append(w.workers, worker)
	}
	// The workers name a companion, as workers of the other libraries do, so that the data contains this field.
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderCompanion, "member-recorded"))
	var running sync.WaitGroup
	for _, worker := range w.workers {
		running.Go(func() { _ = worker.Run(ctx) }) // it ends without a cluster, and so with an error
	}
	return func() { cancel(); running.Wait() }, nil
}

// awaitWorkers waits until both workers are connected.
func (w *work) awaitWorkers(ctx context.Context) error {
	return w.awaitLiveWorkers(ctx, len(w.workers))
}

func (w *work) awaitLiveWorkers(ctx context.Context, want int) error {
	return waitFor(ctx, "the workers", func() (bool, error) {
		list, err := w.admin.ListWorkers(w.withToken(ctx), &limpetv1.ListWorkersRequest{})
		live := 0
		for _, info := range list.GetWorkers() {
			if info.GetLease() == "live" {
				live++
			}
		}
		return live == want, err
	})
}

// setUp makes the settings of an operator.
func (w *work) setUp(ctx context.Context) error {
	w.expected.Webhooks, w.expected.RateLimits["api"] = []string{"hook"}, 2
	w.expected.Topics["team"] = map[string][]string{}
	return inOrder(ctx, w.awaitWorkers,
		w.command("settings", "set", "schedule-timeout=24h"),
		w.command("workflow", "set", "hard", "on_lost=restart"),
		w.command("workflow", "pause", "paused"),
		w.command("workflow", "pause", cartClass+"."+heldMethod),
		w.command("rate-limit", "put", "api", "--limit", "2"),
		w.command("schedule", "create", "echo", "--at", distant.String()),
		w.command("tenant", "create", "second", "--stored-bytes", "1000000"),
		w.commandWithInput("not a real secret", "webhook", "create", "hook", "--header", "X-Signature", "--event-key", "'hooked'", "--secret-file", "-"))
}

// doRound creates each kind of object. The number n of the round is part of their names.
func (w *work) doRound(ctx context.Context, n int) error {
	text := "Grüße " + strconv.Itoa(n) + " 🦪"
	if err := w.awaitWorkers(ctx); err != nil {
		return err
	}
	for _, do := range []func(ctx context.Context, n int, text string) error{
		w.runWorkflows, w.leaveRunsUnfinished, w.useInboxes, w.publishMessages, w.callChats, w.callCarts, w.failTimer, w.importAndDeleteCarts, w.callWithTicket,
		w.continueCall, w.timeOutCalls, w.writeFiles, w.loadModels, w.parkCart,
	} {
		if err := do(ctx, n, text); err != nil {
			return fmt.Errorf("round %d: %w", n, err)
		}
	}
	return nil
}

// runWorkflows starts runs that complete, fail, are retried and are cancelled.
func (w *work) runWorkflows(ctx context.Context, n int, text string) error {
	in, worker := message{Text: text}, w.workers[n%2].ID()
	_, hardErr := w.hard.Run(ctx, in)
	named, namedErr := w.echo.RunNoWait(ctx, in, limpet.WithRunMetadata(map[string]any{"limpet.worker": worker}))
	bills, billErr := w.bill.RunMany(ctx, []message{in, in})
	cancelled, pausedErr := w.paused.RunNoWait(ctx, in)
	if err := errors.Join(hardErr, namedErr, billErr, pausedErr); err != nil {
		return err
	}
	w.expected.namedWorkers[named.ID()] = worker
	if n == 1 {
		w.failedRun = bills[0].ID()
	}
	return inOrder(ctx, w.awaitRun(named.ID(), hasStatus("COMPLETED")), w.command("run", "cancel", cancelled.ID(), "--yes"),
		w.awaitRun(bills[0].ID(), hasStatus("FAILED")), w.awaitRun(bills[1].ID(), hasStatus("FAILED")), w.retry(bills[1].ID()))
}

func (w *work) retryFromHistory(ctx context.Context) error { return w.retry(w.failedRun)(ctx) }

func (w *work) retry(run string) step {
	return func(ctx context.Context) error {
		return inOrder(ctx, w.command("run", "retry", run, "--yes"), w.awaitRun(run, hasStatus("COMPLETED")))
	}
}

// leaveRunsUnfinished starts three runs that keep waiting: a plain run, a run with a sticky key, and a run with a pin.
func (w *work) leaveRunsUnfinished(ctx context.Context, _ int, text string) error {
	in := message{Text: text, Waits: true}
	_, pausedErr := w.paused.RunNoWait(ctx, in)
	_, keyErr := w.paused.RunNoWait(ctx, in, limpet.WithRunStickyKey("queue", text))
	pinned, pinErr := w.hard.RunNoWait(ctx, in)
	if err := errors.Join(pausedErr, keyErr, pinErr); err != nil {
		return err
	}
	return w.awaitRun(pinned.ID(), func(r *limpetv1.GetRunResponse) bool { return r.GetTasks()[1].GetAttempt() > 0 })(ctx)
}

// useInboxes sends events with three scopes. One durable task reads its events and completes, and a second task keeps waiting.
// No task reads the third scope.
func (w *work) useInboxes(ctx context.Context, n int, _ string) error {
	payloads := []string{`{"text":"1"}`, `{"text":"2"}`}
	for _, kind := range []string{"done", "open", "unread"} {
		scope := kind + "-" + strconv.Itoa(n)
		w.expected.ScopedEvents[scope] = payloads
		for _, text := range []string{"1", "2"} {
			if err := w.sdk.PushWith(ctx, "mail", message{Text: text}, limpet.WithScope(scope)); err != nil {
				return err
			}
		}
	}
	done, doneErr := w.inbox.RunNoWait(ctx, message{Text: "done-" + strconv.Itoa(n)})
	open, openErr := w.inbox.RunNoWait(ctx, message{Text: "open-" + strconv.Itoa(n), Waits: true})
	if err := errors.Join(doneErr, openErr); err != nil {
		return err
	}
	w.expected.mailboxes[done.ID()], w.expected.mailboxes[open.ID()] = payloads, []string{payloads[0], payloads[1], ""}
	return inOrder(ctx, w.awaitRun(done.ID(), hasStatus("COMPLETED")), w.awaitRun(open.ID(), func(r *limpetv1.GetRunResponse) bool {
		return r.GetTasks()[0].GetSteps() == 4 && r.GetTasks()[0].GetStatus() == "EVICTED"
	}))
}

// publishMessages adds a message to a topic of all rounds, and to one of this round.
func (w *work) publishMessages(ctx context.Context, n int, text string) error {
	for _, topic := range []string{"news", "room-" + strconv.Itoa(n)} {
		req := &compatv1.PublishStreamMessageRequest{Namespace: "team", Topic: topic, Payload: []byte(text)}
		if _, err := compatv1.NewV1StreamsClient(w.conn).Publish(w.withToken(ctx), req); err != nil {
			return err
		}
		w.expected.Topics["team"][topic] = append(w.expected.Topics["team"][topic], text)
	}
	return nil
}

// awaitRun returns a step that waits until isReady returns true for a run.
func (w *work) awaitRun(id string, isReady func(*limpetv1.GetRunResponse) bool) step {
	return func(ctx context.Context) error {
		return waitFor(ctx, "run "+id, func() (bool, error) {
			run, err := w.admin.GetRun(w.withToken(ctx), &limpetv1.GetRunRequest{Id: id})
			return err == nil && isReady(run), err
		})
	}
}

func hasStatus(status string) func(*limpetv1.GetRunResponse) bool {
	return func(r *limpetv1.GetRunResponse) bool { return r.GetRun().GetStatus() == status }
}
