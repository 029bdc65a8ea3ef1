package forward

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestWaitingCommandsAreLimitedInBytes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 1000})
		w, err := f.register(newReport(), Forever)
		if err != nil || f.pending.totalBytes != len(w.encodedCommand) {
			t.Fatalf("got %d bytes for a command: %v", f.pending.totalBytes, err)
		}
		f.pending.totalBytes += maxWaitingBytes - 2*len(w.encodedCommand)
		if _, err := f.register(newTrigger(), Forever); !errors.Is(err, clusterapi.ErrOverloaded) {
			t.Errorf("got error %v for new work above its part of the limit, want ErrOverloaded", err)
		}
		last, err := f.register(newReport(), Forever)
		if err != nil {
			t.Errorf("got error %v for a report within the limit", err)
		}
		if _, err := f.register(newReport(), Forever); !errors.Is(err, clusterapi.ErrOverloaded) {
			t.Errorf("got error %v for a report above the limit, want ErrOverloaded", err)
		}
		f.Answer([]fsm.Result{{RequestID: last.id}})
		if _, err := f.register(newReport(), Forever); err != nil {
			t.Errorf("got error %v after an answer", err)
		}
	})
}

// Parents wait for their children. If a throttled node refused children, the parents would fail or keep their slots,
// which makes the overload worse.
func TestThrottledNodeRefusesOnlyNewRuns(t *testing.T) {
	runs := func(parents ...string) *limpetv1.Command {
		c := &limpetv1.TriggerRuns{}
		for _, parent := range parents {
			c.Runs = append(c.Runs, &limpetv1.RunSpec{ParentTaskRunId: parent})
		}
		return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}}
	}
	for _, c := range []struct {
		name    string
		cmd     fsm.Command
		refused bool
	}{
		{"a run", runs(""), true},
		{"several runs", runs("", ""), true},
		{"a child", runs("task"), false},
		{"a child beside a run", runs("", "task"), false},
		{"a replay", &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{Ids: []string{"a"}}}}, true},
		{"an event", &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{Events: []*limpetv1.Event{{}}}}}, false},
		{"a cancel", &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{Ids: []string{"a"}}}}, false},
		{"a report", newReport(), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 100})
				f.runThrottle = newRefusingThrottle(t)
				_, err := f.register(c.cmd, Forever)
				var full *clusterapi.SaturatedError
				if errors.As(err, &full) != c.refused || (!c.refused && err != nil) {
					t.Errorf("got error %v, want a refusal: %v", err, c.refused)
				}
			})
		})
	}
}

// When a node has almost no space for more commands, it must still accept reports, so that running tasks can finish.
func TestFullNodeRefusesNewWorkBeforeReports(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const limit = 8
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: limit})
		for i := range limit {
			_, err := f.register(newTrigger(), Forever)
			if room := i < limit/4*3; room != (err == nil) || (!room && !errors.Is(err, clusterapi.ErrOverloaded)) {
				t.Errorf("trigger %d: got error %v", i, err)
			}
		}
		for i := range limit {
			_, err := f.register(newReport(), Forever)
			if room := i < limit/4; room != (err == nil) {
				t.Errorf("report %d: got error %v", i, err)
			}
		}
	})
}

// A batch contains at least one command, whatever its size. Commands are sent in order, with their encoded bytes.
func TestBatchIsLimitedInBytes(t *testing.T) {
	f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 1000})
	var all []*pendingCommand
	for range 5 {
		w, err := f.register(newReport(), Forever)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, w)
	}
	size := len(all[0].encodedCommand)
	for _, c := range []struct{ most, want int }{{1, 1}, {2*size - 1, 1}, {2 * size, 2}, {100 * size, 1}, {100 * size, 0}} {
		batch := f.pending.nextBatch(c.most, time.Now())
		if len(batch) != c.want {
			t.Errorf("commands of %d bytes, batch of %d bytes: got %d commands, want %d", size, c.most, len(batch), c.want)
		}
		for _, o := range batch {
			if w := all[0]; o.Command != w.cmd || !bytes.Equal(o.Data, w.encodedCommand) || len(o.Data) == 0 || o.Resent {
				t.Errorf("got %+v, want %+v", o, w.cmd)
			}
			all = all[1:]
		}
	}
}

// A command that was sent before may have been applied. The leader must know that, because it must not refuse such a
// command with the error that it had no effect.
func TestResentCommandsAreMarked(t *testing.T) {
	for name, resend := range map[string]func(f *Forwarder, id string){
		"no answer":                  func(f *Forwarder, _ string) { f.pending.enqueueUnanswered(time.Now()) },
		"another route":              func(f *Forwarder, _ string) { f.pending.resendAll() },
		"missed results":             func(f *Forwarder, _ string) { f.ResendAll() },
		"refusal of a newer version": func(f *Forwarder, id string) { f.HandleRefusal(Refusal{Reason: 99, IDs: []string{id}}) },
	} {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 1000})
		w, err := f.register(newReport(), Forever)
		if err != nil {
			t.Fatal(err)
		}
		f.pending.nextBatch(1000, time.Now())
		resend(f, w.id)
		if _, err := f.register(newReport(), Forever); err != nil {
			t.Fatal(err)
		}
		got := map[string]bool{}
		for _, o := range f.pending.nextBatch(1000, time.Now()) {
			got[requestIDOf(o)] = o.Resent
		}
		if len(got) != 2 || !got[w.id] {
			t.Errorf("%s: got %v, want two commands, and %q marked as resent", name, got, w.id)
		}
		for id, resent := range got {
			if id != w.id && resent {
				t.Errorf("%s: a new command is marked as resent", name)
			}
		}
	}
}

func TestEmptyAndLargeCommandsAreRefused(t *testing.T) {
	f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 1000})
	if _, err := f.register(&limpetv1.Command{}, Forever); !errors.Is(err, errEmptyCommand) {
		t.Errorf("got error %v for an empty command", err)
	}
	report := func(size int) *limpetv1.Command {
		return withID("a", &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{Output: make([]byte, size)}}})
	}
	rest := proto.Size(report(MaxCommandBytes)) - MaxCommandBytes
	if _, err := f.register(report(MaxCommandBytes-rest+1), Forever); !errors.Is(err, errTooLarge) {
		t.Errorf("got error %v for a command above the limit", err)
	}
	if _, err := f.register(report(MaxCommandBytes-rest), Forever); err != nil {
		t.Errorf("got error %v for the largest allowed command", err)
	}
}

// A command that is waiting already may have been applied, so a repeated call joins it even if new runs are refused.
func TestRepeatedCallIsAcceptedWhileThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 100})
		waits := newTrigger()
		first, err := f.register(waits, Forever)
		if err != nil {
			t.Fatal(err)
		}
		f.runThrottle = newRefusingThrottle(t)
		if second, err := f.register(waits, Forever); err != nil || second != first {
			t.Errorf("got error %v for a repeated call", err)
		}
		_, err = f.register(newTrigger(), Forever)
		if full, ok := errors.AsType[*clusterapi.SaturatedError](err); !ok || full.After != f.runThrottle.RetryAfter() || full.After == 0 {
			t.Errorf("got error %v for a new run, want a SaturatedError with a retry time", err)
		}
		if got := f.Load(); got.Refused != f.runThrottle.Refused() || got.Refused == 0 || !got.Saturated {
			t.Errorf("got load %+v", got)
		}
	})
}
