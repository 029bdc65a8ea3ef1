package forward

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func newStartReport(id, tenant string, attempt int32) fsm.Command {
	return &limpetv1.Command{RequestId: []byte(id), Kind: &limpetv1.Command_ReportStarted{
		ReportStarted: &limpetv1.ReportStarted{TenantId: tenant, TaskRunId: "t", Attempt: attempt},
	}}
}

func newCompletionReport(id, tenant string, attempt int32) fsm.Command {
	return &limpetv1.Command{RequestId: []byte(id), Kind: &limpetv1.Command_ReportCompleted{
		ReportCompleted: &limpetv1.ReportCompleted{TenantId: tenant, TaskRunId: "t", Attempt: attempt},
	}}
}

func newFailureReport(id, tenant string, attempt int32) fsm.Command {
	return &limpetv1.Command{RequestId: []byte(id), Kind: &limpetv1.Command_ReportFailed{
		ReportFailed: &limpetv1.ReportFailed{TenantId: tenant, TaskRunId: "t", Attempt: attempt},
	}}
}

func newCancellationReport(id, tenant string, attempt int32) fsm.Command {
	return &limpetv1.Command{RequestId: []byte(id), Kind: &limpetv1.Command_ReportCancelled{
		ReportCancelled: &limpetv1.ReportCancelled{TenantId: tenant, TaskRunId: "t", Attempt: attempt},
	}}
}

func newStreamedOutput(id, tenant, task string) fsm.Command {
	return &limpetv1.Command{RequestId: []byte(id), Kind: &limpetv1.Command_PutChunks{
		PutChunks: &limpetv1.PutChunks{TenantId: tenant, Chunks: []*limpetv1.Chunk{{TaskRunId: task}}},
	}}
}

// startForwarder runs a forwarder with a route to a leader until the test ends.
func startForwarder(t *testing.T) (*Forwarder, *fakeRoute, context.Context) {
	t.Helper()
	to := &fakeRoute{}
	f := New(Config{Find: func(context.Context) Route { return to }, ResendAfter: time.Hour, MaxWaiting: 100})
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	go f.Run(ctx)
	return f, to, ctx
}

func TestReportsOfAShortTaskAreMerged(t *testing.T) {
	const apart = time.Millisecond
	for _, c := range []struct {
		name  string
		cmds  []fsm.Command
		sends string // commands that were sent within a millisecond after the last of cmds
		then  string // all commands that were sent, including reports that were delayed first
	}{
		{"started", []fsm.Command{newStartReport("s", "a", 0)}, "", "s"},
		{"started and completed", []fsm.Command{newStartReport("s", "a", 0), newCompletionReport("c", "a", 0)}, "c", "c"},
		{"started and failed", []fsm.Command{newStartReport("s", "a", 0), newFailureReport("f", "a", 0)}, "f", "f"},
		{"started and cancelled", []fsm.Command{newStartReport("s", "a", 0), newCancellationReport("x", "a", 0)}, "x", "x"},
		{"started and streamed", []fsm.Command{newStartReport("s", "a", 0), newStreamedOutput("k", "a", "t")}, "sk", "sk"},
		{"started, streamed and completed", []fsm.Command{newStartReport("s", "a", 0), newStreamedOutput("k", "a", "t"), newCompletionReport("c", "a", 0)}, "skc", "skc"},
		{"streamed by another", []fsm.Command{newStartReport("s", "a", 0), newStreamedOutput("k", "a", "u")}, "k", "ks"},
		{"streamed with another tenant", []fsm.Command{newStartReport("s", "a", 0), newStreamedOutput("k", "b", "t")}, "k", "ks"},
		{"completed and started", []fsm.Command{newCompletionReport("c", "a", 0), newStartReport("s", "a", 0)}, "c", "c"},
		{"started twice", []fsm.Command{newStartReport("s", "a", 0), newStartReport("r", "a", 0)}, "", "s"},
		{"started twice and completed", []fsm.Command{newStartReport("s", "a", 0), newStartReport("r", "a", 0), newCompletionReport("c", "a", 0)}, "c", "c"},
		{"started three times", []fsm.Command{newStartReport("s", "a", 0), newStartReport("r", "a", 0), newStartReport("q", "a", 0)}, "", "s"},
		{"completed and started twice", []fsm.Command{newCompletionReport("c", "a", 0), newStartReport("s", "a", 0), newStartReport("r", "a", 0)}, "c", "c"},
		{"of another attempt", []fsm.Command{newStartReport("s", "a", 0), newCompletionReport("c", "a", 1)}, "c", "cs"},
		{"of no attempt", []fsm.Command{newStartReport("s", "a", -1), newCompletionReport("c", "a", -1)}, "sc", "sc"},
		{"of another tenant", []fsm.Command{newStartReport("s", "a", 0), newCompletionReport("c", "b", 0)}, "c", "cs"},
		{"completed twice", []fsm.Command{newCompletionReport("c", "a", 0), newCompletionReport("d", "a", 0), newStartReport("s", "a", 0)}, "cd", "cd"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, to, ctx := startForwarder(t)
				got := make(chan error, len(c.cmds))
				for _, cmd := range c.cmds {
					go func() {
						_, err := f.Propose(ctx, time.Minute, cmd)
						got <- err
					}()
					synctest.Wait()
					time.Sleep(apart)
				}
				synctest.Wait()
				if sent := to.sentIDs(); sent != c.sends {
					t.Errorf("got %q at once, want %q", sent, c.sends)
				}
				time.Sleep(startDelay)
				synctest.Wait()
				if sent := to.sentIDs(); sent != c.then {
					t.Errorf("got %q in total, want %q", sent, c.then)
				}
				var results []fsm.Result
				for _, id := range to.sentIDs() {
					results = append(results, fsm.Result{RequestID: string(id)})
				}
				f.Answer(results)
				for range c.cmds {
					if err := <-got; err != nil {
						t.Error(err)
					}
				}
				if n, m := len(f.pending.byID), len(f.pending.reportPairing.commandByAttempt); n != 0 || m != 0 || f.pending.totalBytes != 0 {
					t.Errorf("got %d remaining commands, %d attempts and %d bytes, want none", n, m, f.pending.totalBytes)
				}
			})
		})
	}
}

// Earlier reports must not extend the time for which a start report is delayed.
func TestEachStartReportIsDelayedForTheSameTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, to, ctx := startForwarder(t)
		time.Sleep(time.Millisecond)
		for _, id := range []string{"a", "b", "c", "d"} {
			go func() { _, _ = f.Propose(ctx, Forever, newStartReport(id, id, 0)) }()
			time.Sleep(startDelay)
			synctest.Wait()
			if sent := to.sentIDs(); !strings.HasSuffix(sent, id) {
				t.Errorf("after %s got %q, want %s at the end", startDelay, sent, id)
			}
			time.Sleep(startDelay)
		}
	})
}

// The caller of the start report must get an answer even if the caller of the end report leaves.
func TestMergedReportIsSentWhenTheOtherIsAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, to, ctx := startForwarder(t)
		got := make(chan error, 2)
		ask := func(ctx context.Context, maxWait time.Duration, cmd fsm.Command) {
			go func() {
				_, err := f.Propose(ctx, maxWait, cmd)
				got <- err
			}()
			synctest.Wait()
		}
		ask(ctx, time.Minute, newStartReport("s", "a", 0))
		short, leave := context.WithCancel(ctx)
		ask(short, Forever, newCompletionReport("c", "a", 0))
		leave()
		if err := <-got; err == nil {
			t.Error("the cancelled call returned no error")
		}
		time.Sleep(startDelay)
		synctest.Wait()
		if sent := to.sentIDs(); sent != "cs" {
			t.Fatalf("got %q, want cs", sent)
		}
		f.Answer([]fsm.Result{{RequestID: "c"}, {RequestID: "s"}})
		if err := <-got; err != nil {
			t.Error(err)
		}
		// The caller of a merged report waits no longer than its own maximum.
		ask(ctx, Forever, newCompletionReport("d", "a", 1))
		began := time.Now()
		if _, err := f.Propose(ctx, time.Second, newStartReport("r", "a", 1)); err == nil || time.Since(began) != time.Second {
			t.Errorf("got error %v after %s, want one after 1s", err, time.Since(began))
		}
		f.Close()
		if err := <-got; err == nil {
			t.Error("the closed forwarder returned no error")
		}
	})
}

// During an outage, callers report the start of tasks and give up after a while. The memory for their reports must be
// freed.
func TestAbandonedReportsUseNoMemoryWithoutALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Hour, MaxWaiting: 10_000})
		ctx, cancel := context.WithCancel(t.Context())
		go f.Run(ctx)
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, _ = f.Propose(ctx, Forever, newCompletionReport("c", "a", 0))
		}()
		synctest.Wait()
		for i := range 500 {
			for _, attempt := range []int32{0, int32(i + 1)} {
				_, _ = f.Propose(ctx, time.Millisecond, newStartReport(string(rune('d'+i)), "a", attempt))
			}
		}
		time.Sleep(time.Second)
		synctest.Wait()
		f.mu.Lock()
		if n, m := len(f.pending.reportPairing.delayedStarts), len(f.pending.reportPairing.commandByAttempt); n > 0 || m > 1 || len(f.pending.byID) != 1 || len(f.pending.unsent) > 64 {
			t.Errorf("got %d delayed reports, %d attempts, %d commands, %d unsent", n, m, len(f.pending.byID), len(f.pending.unsent))
		}
		if f.pending.byID["c"].mergedReport != nil {
			t.Error("an abandoned report is still merged")
		}
		f.mu.Unlock()
		cancel()
		<-done
	})
}

// In any order of events, every caller gets exactly one answer, unanswered commands are sent or merged into others, and
// nothing remains in memory without a caller.
func TestMergedReportsAreNeverLost(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		w, at, n := newPendingCommands(), time.Unix(1, 0), 0
		var all []*pendingCommand
		open := func() (list []*pendingCommand) {
			for _, x := range all {
				if !x.isFinished {
					list = append(list, x)
				}
			}
			return list
		}
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			refused := func() string { // returns the id of a sent command that the leader then refuses, or "" if there is none
				var ids []string
				for _, sent := range w.transmissions {
					if x := sent.command; !x.isFinished {
						ids = append(ids, x.id)
					}
				}
				if len(ids) == 0 {
					return ""
				}
				return rapid.SampledFrom(ids).Draw(t, "refused")
			}
			switch rapid.IntRange(0, 11).Draw(t, "step") {
			case 0, 1, 2:
				n++
				chunk := func(id, tenant string, _ int32) fsm.Command { return newStreamedOutput(id, tenant, "t") }
				kind := rapid.SampledFrom([]func(string, string, int32) fsm.Command{newStartReport, newStartReport, newCompletionReport, newFailureReport, newCancellationReport, chunk}).Draw(t, "report")
				x, _ := w.add(string(rune('a'+n)), kind(string(rune('a'+n)), "a", rapid.Int32Range(0, 1).Draw(t, "attempt")), []byte{1, 2}, at)
				if rapid.Bool().Draw(t, "bounded") {
					x.expiresAt = at.Add(time.Duration(rapid.IntRange(0, 20).Draw(t, "maxWait")) * time.Millisecond)
				}
				all = append(all, x)
			case 3:
				at = at.Add(time.Duration(rapid.IntRange(0, 10).Draw(t, "time")) * time.Millisecond)
				w.enqueueDueReports(at)
				w.nextBatch(rapid.IntRange(0, 9).Draw(t, "bytes"), at)
			case 4:
				if list := open(); len(list) > 0 {
					x := rapid.SampledFrom(list).Draw(t, "answered")
					w.deliverResults([]fsm.Result{{RequestID: x.id}})
				}
			case 5:
				// Callers can also leave just after their command was answered, so the list includes answered commands.
				if list := slices.DeleteFunc(slices.Clone(all), func(x *pendingCommand) bool { return x.callers == 0 }); len(list) > 0 {
					w.dropCaller(rapid.SampledFrom(list).Draw(t, "leaves"))
				}
			case 6:
				w.removeTimedOutCallers(at, errTimedOut)
			case 7:
				w.resendAll()
			case 8:
				w.resend(refused())
			case 9:
				id := refused()
				w.resend(id)
				w.markRefused(id)
			case 10:
				w.failIfSentOnce(refused(), errTimedOut)
			case 11:
				w.enqueueUnanswered(at.Add(-time.Duration(rapid.IntRange(0, 10).Draw(t, "patience")) * time.Millisecond))
			}
			checkPendingCommands(t, &w, open())
		}
		at = at.Add(startDelay)
		w.enqueueDueReports(at)
		sent := map[string]bool{}
		for batch := w.nextBatch(1<<20, at); len(batch) > 0; batch = w.nextBatch(1<<20, at) {
			for _, o := range batch {
				sent[requestIDOf(o)] = true
			}
		}
		for _, x := range w.transmissions {
			sent[x.command.id] = true
		}
		for id := range w.byID {
			if !sent[id] {
				t.Fatalf("%s is waiting but was not sent", id)
			}
			w.deliverResults([]fsm.Result{{RequestID: id}})
		}
		if list := open(); len(list) > 0 || len(w.byID) > 0 || w.totalBytes != 0 || len(w.reportPairing.commandByAttempt) > 0 || len(w.reportPairing.delayedStarts) > 0 {
			t.Fatalf("%d callers got no answer; remaining: %d commands, %d bytes, %d attempts, %d delayed reports", len(list), len(w.byID), w.totalBytes, len(w.reportPairing.commandByAttempt), len(w.reportPairing.delayedStarts))
		}
	})
}

func checkPendingCommands(t *rapid.T, w *pendingCommands, open []*pendingCommand) {
	carried := map[*pendingCommand]bool{}
	bytes := 0
	for id, x := range w.byID {
		if x.isFinished || x.id != id {
			t.Fatalf("%s is stored as %s, ended: %v", x.id, id, x.isFinished)
		}
		bytes += len(x.encodedCommand)
		for r := x; r != nil; r = r.mergedReport {
			if carried[r] {
				t.Fatalf("%s was merged twice", r.id)
			}
			carried[r] = true
		}
	}
	queued := map[*pendingCommand]bool{}
	for _, x := range w.unsent {
		switch {
		case x.isFinished:
		case !x.isUnsent, x.isDelayed:
			t.Fatalf("%s is in the list of unsent commands; unsent: %v, delayed: %v", x.id, x.isUnsent, x.isDelayed)
		case queued[x]:
			t.Fatalf("%s is in the list of unsent commands twice", x.id)
		}
		queued[x] = true
	}
	for id, x := range w.byID {
		if x.isUnsent && !queued[x] {
			t.Fatalf("%s is unsent but not in the list", id)
		}
	}
	if bytes != w.totalBytes {
		t.Fatalf("got %d bytes, want %d", w.totalBytes, bytes)
	}
	for _, x := range open {
		if !carried[x] {
			t.Fatalf("no answer is expected for %s", x.id)
		}
	}
	for attempt, x := range w.reportPairing.commandByAttempt {
		if x.isFinished || w.byID[x.id] != x {
			t.Fatalf("attempt %v refers to %s, which does not wait", attempt, x.id)
		}
	}
	delayed := func(x *pendingCommand) bool {
		return slices.ContainsFunc(w.reportPairing.delayedStarts, func(l delayedStart) bool { return l.pendingCommand == x })
	}
	for _, x := range open {
		if x.isDelayed && (x.isUnsent || !delayed(x)) {
			t.Fatalf("%s is delayed but not in the list", x.id)
		}
	}
}

// A report may be repeated with another request id while the first one waits for its result. When the repetition ends,
// the first report must still be registered for the attempt.
func TestRepeatedReportDoesNotReplaceTheFirst(t *testing.T) {
	w, at := newPendingCommands(), time.Unix(1, 0)
	first, _ := w.add("c", newCompletionReport("c", "a", 0), nil, at)
	w.add("d", newCompletionReport("d", "a", 0), nil, at)
	other := first
	if w.reportPairing.commandByAttempt[fsm.Attempt{Tenant: "a", Task: "t"}] != first {
		other = w.byID["d"]
	}
	for id, x := range w.byID {
		if x != other {
			w.deliverResults([]fsm.Result{{RequestID: id}})
		}
	}
	start, _ := w.add("s", newStartReport("s", "a", 0), nil, at)
	if other.mergedReport != start {
		t.Error("the start report was not merged into the end report")
	}
}
