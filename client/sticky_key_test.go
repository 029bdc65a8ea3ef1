package limpet_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/api/compat/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func returnNothing(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil }

// takeRequests returns the requests of a method since the last takeCalls.
func takeRequests[T proto.Message](w *fakeCluster, method string) (list []T) {
	for _, c := range w.takeCalls(method) {
		list = append(list, c.request.(T)) //nolint:forcetypeassert // requests of this method have this type
	}
	return list
}

func TestStickyKeyIsSentAsSharedLimit(t *testing.T) {
	key := limpet.WithStickyKey("chat", "input.chat")
	for name, c := range map[string]struct {
		options []limpet.StandaloneOption
		runs    int32
	}{
		"one run at a time":     {[]limpet.StandaloneOption{key}, 1},
		"number after the key":  {[]limpet.StandaloneOption{key, limpet.WithRunsPerKey(4)}, 4},
		"number before the key": {[]limpet.StandaloneOption{limpet.WithRunsPerKey(4), key}, 4},
		"second key":            {[]limpet.StandaloneOption{limpet.WithStickyKey("user", "input.user"), key}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newFakeCluster(t)
				_, stop := w.startWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(w.client, "say", returnNothing, c.options...)))
				want := &compatv1.Concurrency{
					Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.chat", MaxRuns: &c.runs,
					LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
				}
				got := takeRequests[*compatv1.CreateWorkflowVersionRequest](w, "PutWorkflow")[0].GetConcurrencyArr()
				if len(got) != 1 || !proto.Equal(got[0], want) {
					t.Errorf("the workflow has the limits %v, want %v", got, want)
				}
				if err := stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestInvalidKeyOptionsAreRejected(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		workflowWith := func(opts ...limpet.StandaloneOption) limpet.WorkerOption {
			return limpet.WithWorkflows(limpet.NewStandaloneTask(w.client, "chat", returnNothing, opts...))
		}
		for name, options := range map[string][]limpet.WorkerOption{
			"empty space":          {workflowWith(limpet.WithStickyKey("", "input.chat"))},
			"no runs per key":      {workflowWith(limpet.WithStickyKey("chat", "input.chat"), limpet.WithRunsPerKey(0))},
			"number without a key": {workflowWith(limpet.WithRunsPerKey(2))},
			"space with two words": {workflowWith(), limpet.WithKeySpace("my chat", limpet.KeySpace{Max: 1})},
			"only a free function": {limpet.WithKeySpace("chat", limpet.KeySpace{Free: func(context.Context, limpet.FreedKey) error { return nil }})},
		} {
			if _, err := limpet.NewWorker(w.client, "w", options...); err == nil {
				t.Errorf("%s: NewWorker returned no error", name)
			}
		}
		say := limpet.NewWorkflow[testInput](w.client, "say")
		for _, key := range [][2]string{{"a/b", "c"}, {"", "c"}, {"chat", "\xff"}, {"\xff", "c"}} {
			if _, err := say.RunNoWait(t.Context(), testInput{}, limpet.WithRunStickyKey(key[0], key[1])); err == nil || len(w.takeCalls("TriggerWorkflow")) > 0 {
				t.Errorf("a run with the key %q was sent, error %v", key, err)
			}
		}
	})
}

func TestRunSendsKeyAndReleaseInMetadata(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		say := limpet.NewWorkflow[testInput](w.client, "say")
		if _, err := say.RunNoWait(t.Context(), testInput{}, limpet.WithRunStickyKey("chat", `a/"b"`), limpet.WithRunRelease()); err != nil {
			t.Fatal(err)
		}
		const want = `{"limpet.key":"chat/a/\"b\"","limpet.release":"true"}`
		if got := takeRequests[*compatv1.TriggerWorkflowRequest](w, "TriggerWorkflow")[0].GetAdditionalMetadata(); got != want {
			t.Errorf("the metadata is %s, want %s", got, want)
		}
	})
}

func TestTaskGetsItsStickyKey(t *testing.T) {
	for metadata, want := range map[string]limpet.StickyKey{
		`{"limpet.pin.key":"17","limpet.pin.state":"warm","limpet.pin.fence":"1798361930000001","n":1}`: {Key: "17", State: limpet.KeyWarm, Fence: 1798361930000001},
		`{"limpet.pin.key":"a/\"b\"","limpet.pin.state":"cold","limpet.pin.fence":"2"}`:                 {Key: `a/"b"`, State: limpet.KeyCold, Fence: 2},
		`{"limpet.pin.key":"17","limpet.pin.state":"away"}`:                                             {Key: "17", State: limpet.KeyAway},
		`{"n":1}`: {},
		``:        {},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			w := newFakeCluster(t)
			got, hasKey := limpet.StickyKey{Key: "not called"}, false
			stream, stop := w.startWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(w.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
				got, hasKey = limpet.StickyKeyOf(ctx)
				return testOutput{}, nil
			})))
			task := newAssignment("x:x", 0)
			task.AdditionalMetadata = &metadata
			stream.send(task)
			if err := stop(); err != nil || got != want || hasKey != (want.Key != "") {
				t.Errorf("with the metadata %s, the task got %+v and %v, want %+v; error %v", metadata, got, hasKey, want, err)
			}
		})
	}
}

func TestKeySpacesBecomeLabels(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		free := func(context.Context, limpet.FreedKey) error { return nil }
		_, stop := w.startWorker(t, withIdleTask(w),
			limpet.WithKeySpace("chat", limpet.KeySpace{Max: 1, Free: free}), // the next option replaces this one
			limpet.WithKeySpace("chat", limpet.KeySpace{Max: 100, Idle: 30 * time.Minute, Age: 90 * time.Second, Free: free}),
			limpet.WithKeySpace("model", limpet.KeySpace{Max: 2}), limpet.WithKeySpace("repo", limpet.KeySpace{}))
		r := takeRequests[*compat.WorkerRegisterRequest](w, "Register")[0]
		labels := r.GetLabels()
		if len(labels) != 2 || labels["limpet.key.chat"].GetStrValue() != "max=100 idle=30m0s age=1m30s free=chat-free" || labels["limpet.key.model"].GetStrValue() != "max=2" {
			t.Errorf("the worker has the labels %v", labels)
		}
		puts := takeRequests[*compatv1.CreateWorkflowVersionRequest](w, "PutWorkflow")
		if len(puts) != 2 || puts[1].GetName() != "chat-free" || !slices.Contains(r.GetActions(), "chat-free:free") {
			t.Errorf("the worker registered the workflows %v and the actions %v, want the free workflow in both", puts, r.GetActions())
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestFreeIsCalledAfterTheTasksOfTheKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		release, freed := make(chan struct{}), []limpet.FreedKey{}
		say := limpet.NewStandaloneTask(w.client, "say", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			<-ctx.Done()
			<-release // a task may need some time to stop
			return testOutput{}, ctx.Err()
		})
		stream, stop := w.startWorker(t, limpet.WithWorkflows(say), limpet.WithKeySpace("chat", limpet.KeySpace{Free: func(_ context.Context, key limpet.FreedKey) error {
			freed = append(freed, key)
			return nil
		}}))
		task, inOtherSpace := newAssignment("say:say", 0), newAssignment("say:say", 0)
		task.AdditionalMetadata = new(`{"limpet.pin.key":"17","limpet.pin.state":"warm","limpet.pin.fence":"5"}`)
		inOtherSpace.TaskRunExternalId, inOtherSpace.AdditionalMetadata = "other", new(`{"limpet.pin.key":"17","limpet.pin.state":"warm","limpet.pin.fence":"4"}`)
		stream.send(task, inOtherSpace, cancelMessage(task), &compat.AssignedAction{
			ActionId: "chat-free:free", TaskRunExternalId: "f", WorkflowRunId: "f", ActionPayload: `{"input":{"space":"chat","key":"17","fence":"5","reason":"released"}}`,
		})
		if len(freed) != 0 {
			t.Errorf("the state of %v was freed while a task used it", freed)
		}
		close(release)
		synctest.Wait()
		if want := []limpet.FreedKey{{Space: "chat", Key: "17", Fence: 5, Reason: "released"}}; !slices.Equal(freed, want) {
			t.Errorf("the function was called with %v, want %v", freed, want)
		}
		stream.send(cancelMessage(inOtherSpace))
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

// An attempt that has timed out can still use the state after its retry has completed.
func TestFreeIsCalledAfterReplacedAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		release, isFreed := make(chan struct{}), false
		say := limpet.NewStandaloneTask(w.client, "say", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			if ctx.RetryCount() == 0 {
				<-release
			}
			return testOutput{}, nil
		})
		stream, stop := w.startWorker(t, limpet.WithWorkflows(say), limpet.WithKeySpace("chat", limpet.KeySpace{Free: func(context.Context, limpet.FreedKey) error {
			isFreed = true
			return nil
		}}))
		for retry := range int32(2) {
			task := newAssignment("say:say", retry)
			task.AdditionalMetadata = new(`{"limpet.pin.key":"17","limpet.pin.state":"cold","limpet.pin.fence":"5"}`)
			stream.send(task)
		}
		stream.send(&compat.AssignedAction{
			ActionId: "chat-free:free", TaskRunExternalId: "f", WorkflowRunId: "f", ActionPayload: `{"input":{"space":"chat","key":"17","fence":"5","reason":"idle"}}`,
		})
		if isFreed {
			t.Error("the state was freed while the first attempt used it")
		}
		close(release)
		if synctest.Wait(); !isFreed {
			t.Error("the state was not freed")
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}
