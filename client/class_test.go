package limpet_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

var errInjected = errors.New("injected failure")

// counterService is the class "counter" with its store. It records the calls of all methods and hooks.
type counterService struct {
	t            *testing.T
	class        *limpet.Class[*counter]
	add, addOnce *limpet.Method[amount, int]

	mu     sync.Mutex
	stored map[string]storedCounter
	steps  []string
	log    strings.Builder
	// actions contains, by step, the functions that its next calls execute.
	actions map[string][]func(limpet.Context) error
}

type storedCounter struct {
	total    int
	lastCall string
	fence    int64
}

type amount struct {
	N int `json:"n"`
}

type counter struct {
	limpet.Instance

	service *counterService
	total   int
}

func (c *counter) Load(ctx limpet.Context) error {
	err := c.service.step(ctx, "load", c.Key)
	c.service.mu.Lock()
	defer c.service.mu.Unlock()
	c.total, c.LastCall = c.service.stored[c.Key].total, c.service.stored[c.Key].lastCall
	return err
}

func (c *counter) Save(ctx limpet.Context) error {
	if err := c.service.step(ctx, "save", c.Key); err != nil {
		return err
	}
	c.service.mu.Lock()
	defer c.service.mu.Unlock()
	c.service.stored[c.Key] = storedCounter{c.total, c.LastCall, c.Fence}
	return nil
}

func (c *counter) Close() error { return c.service.step(nil, "close", c.Key) }

func (c *counter) Add(ctx limpet.Context, a amount) (int, error) {
	c.total += a.N
	return c.total, c.service.step(ctx, "add", c.Key)
}

func newCounterService(t *testing.T) *counterService {
	t.Helper()
	return &counterService{t: t, stored: map[string]storedCounter{}, actions: map[string][]func(limpet.Context) error{}}
}

// Write receives the log of the client.
func (s *counterService) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(line)
}

func (s *counterService) logOption() limpet.Option {
	return limpet.WithLogger(slog.New(slog.NewTextHandler(s, &slog.HandlerOptions{Level: slog.LevelError})))
}

func (s *counterService) declare(c *limpet.Client, options limpet.ClassOptions, opts ...limpet.MethodOption) limpet.WorkerOption {
	options.Saves = cmp.Or(options.Saves, limpet.OnLeave)
	s.class = limpet.NewClass(c, "counter", func() *counter { return &counter{service: s} }, options)
	s.add = limpet.NewMethod(s.class, "add", (*counter).Add, opts...)
	s.addOnce = limpet.NewMethod(s.class, "add_once", (*counter).Add, append(opts, limpet.WithSave())...)
	return limpet.WithClasses(s.class)
}

// startCounters starts the service in a cluster of package limpettest. opts apply to both methods.
func startCounters(t *testing.T, opts ...limpet.MethodOption) (*counterService, *limpettest.Cluster) {
	t.Helper()
	s := newCounterService(t)
	cluster := limpettest.New(t, s.logOption())
	cluster.StartWorker(s.declare(cluster.Client(), limpet.ClassOptions{}, opts...))
	return s, cluster
}

func (s *counterService) step(ctx limpet.Context, name, key string) error {
	s.mu.Lock()
	s.steps = append(s.steps, name+" "+key)
	actions := s.actions[name]
	s.actions[name] = actions[min(1, len(actions)):]
	s.mu.Unlock()
	if len(actions) == 0 {
		return nil
	}
	return actions[0](ctx)
}

// on makes the next calls of a step execute the given functions.
func (s *counterService) on(step string, actions ...func(limpet.Context) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.actions[step] = actions
}

func failStep(limpet.Context) error { return errInjected }

func panicInStep(limpet.Context) error { panic(errInjected) }

// blockUntil returns an action that ignores its context.
func blockUntil(done <-chan struct{}) func(limpet.Context) error {
	return func(limpet.Context) error {
		<-done
		return nil
	}
}

// wantSteps checks the steps since its last call.
func (s *counterService) wantSteps(want string) {
	s.t.Helper()
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if got := strings.Join(s.steps, ", "); got != want {
		s.t.Errorf("got the steps %q, want %q", got, want)
	}
	s.steps = nil
}

func (s *counterService) wantLog(parts ...string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	wantText(s.t, s.log.String(), parts...)
}

// wantTotal adds 1 to the counter "a".
func (s *counterService) wantTotal(method *limpet.Method[amount, int], want int) {
	s.t.Helper()
	if got, err := method.Call(s.t.Context(), "a", amount{1}); got != want || err != nil {
		s.t.Errorf("got the total %d and the error %v, want %d", got, err, want)
	}
}

func (s *counterService) wantFailure(method *limpet.Method[amount, int], parts ...string) {
	s.t.Helper()
	_, err := method.Call(s.t.Context(), "a", amount{1})
	if _, ok := errors.AsType[*limpet.RunError](err); !ok {
		s.t.Fatalf("got %v, want a RunError", err)
	}
	wantText(s.t, err.Error(), parts...)
}

func (s *counterService) start(method *limpet.Method[amount, int], key string) *limpet.Call[int] {
	s.t.Helper()
	call, err := method.Start(s.t.Context(), key, amount{1})
	if err != nil {
		s.t.Fatal(err)
	}
	synctest.Wait()
	return call
}

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q doesn't contain %q", text, part)
		}
	}
}

func wantNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

func TestInvalidArgumentFailsAtOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, attempts := newCounterService(t), 0
		cluster := limpettest.New(t, s.logOption(), limpet.WithInterceptor(func(ctx context.Context, _ limpet.TaskInfo, next func(context.Context) error) error {
			attempts++
			return next(ctx)
		}))
		cluster.StartWorker(s.declare(cluster.Client(), limpet.ClassOptions{}, limpet.WithRetries(3)))
		arguments := map[string]string{`{"n":"one"}`: "amount.n", `{"m":1}`: `"m"`, `null`: "amount", `[1]`: "amount"}
		for argument, field := range arguments {
			_, err := limpet.NewCaller[json.RawMessage, int](cluster.Client(), "counter", "add").Call(t.Context(), "a", json.RawMessage(argument))
			wantText(t, fmt.Sprint(err), "counter.add", field)
		}
		if s.wantSteps(""); attempts != len(arguments) {
			t.Errorf("got %d attempts, want no retries", attempts)
		}
	})
}

func TestNextCallAndSaveWaitForTimedOutMethod(t *testing.T) {
	testkit.Within(t, 2*time.Second, func(t *testing.T) {
		s, cluster := startCounters(t, limpet.WithExecutionTimeout(time.Second))
		done := make(chan struct{})
		s.on("add", blockUntil(done))
		s.wantFailure(s.add)
		s.wantFailure(s.add) // times out while it waits, and must never start
		released := make(chan error)
		next := s.start(s.add, "a")
		go func() { released <- cluster.Release("counter", "a") }()
		s.wantSteps("load a, add a")
		close(done)
		if got, err := next.Result(t.Context()); got != 2 || err != nil {
			t.Errorf("got %d and the error %v, want 2", got, err)
		}
		wantNoError(t, <-released)
		s.wantSteps("add a, save a, close a")
	})
}

func TestMethodCannotWaitForItsOwnKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, _ := startCounters(t)
		var kept context.Context
		callBoth := func(ctx limpet.Context) error {
			kept = context.WithoutCancel(ctx) //nolint:fatcontext // like a goroutine that outlives the call
			if _, err := s.add.Call(kept, "a", amount{1}); !errors.Is(err, limpet.ErrOwnKey) {
				t.Errorf("got %v, want ErrOwnKey", err)
			}
			return nil
		}
		s.on("load", callBoth)
		s.on("add", callBoth)
		s.wantTotal(s.add, 1)
		if got, err := s.add.Call(kept, "a", amount{1}); got != 2 || err != nil {
			t.Errorf("after the call: got %d and the error %v, want 2", got, err)
		}
	})
}

// Only the first attempt loads the instance. The second one must still get the method's child, and not the hook's.
func TestChildrenOfHooksAreNumberedApart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newCounterService(t)
		cluster := limpettest.New(t, s.logOption())
		echo := limpet.NewStandaloneTask(cluster.Client(), "echo", func(_ limpet.Context, in amount) (amount, error) { return in, nil })
		cluster.StartWorker(s.declare(cluster.Client(), limpet.ClassOptions{}, limpet.WithRetries(1)), limpet.WithWorkflows(echo))
		child := func(n int, result error) func(limpet.Context) error {
			return func(ctx limpet.Context) error {
				if got, err := echo.Run(ctx, amount{n}); got.N != n || err != nil {
					t.Errorf("got %d and the error %v, want %d", got.N, err, n)
				}
				return result
			}
		}
		s.on("load", child(1, nil))
		s.on("add", child(2, errInjected), child(2, nil))
		s.wantTotal(s.add, 2)
	})
}

// The goroutines of a method can make their calls in another order in each attempt.
func TestRetryGetsOnlyCallsWithSameKeyAndArgument(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newCounterService(t)
		cluster := limpettest.New(t, s.logOption())
		counters := s.declare(cluster.Client(), limpet.ClassOptions{})
		var totals []int
		add := func(ctx limpet.Context, key string, n int) {
			total, err := s.add.Call(ctx, key, amount{n})
			if totals = append(totals, total); err != nil {
				t.Error(err)
			}
		}
		class := limpet.NewClass(cluster.Client(), "relay", func() *withoutHooks { return new(withoutHooks) }, limpet.ClassOptions{})
		relay := limpet.NewMethod(class, "pass", func(_ *withoutHooks, ctx limpet.Context, _ struct{}) (none struct{}, err error) {
			if ctx.RetryCount() == 0 {
				add(ctx, "a", 1)
				add(ctx, "b", 10)
				return none, errInjected
			}
			add(ctx, "b", 10)
			add(ctx, "a", 100)
			add(ctx, "a", 1)
			add(ctx, "a", 1)
			return none, nil
		}, limpet.WithRetries(1))
		cluster.StartWorker(counters, limpet.WithClasses(class))
		_, err := relay.Call(t.Context(), "r", struct{}{})
		if want := []int{1, 10, 10, 101, 1, 102}; !slices.Equal(totals, want) || err != nil {
			t.Errorf("got the totals %v and the error %v, want %v", totals, err, want)
		}
	})
}

func TestEachHookStartsNewCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, _ := startCounters(t, limpet.WithRetries(1))
		callAndFail := func(ctx limpet.Context) error {
			_, err := s.add.Call(ctx, "b", amount{1})
			return errors.Join(err, errInjected)
		}
		s.on("save", callAndFail, callAndFail)
		s.wantFailure(s.addOnce)
		if got, err := s.add.Call(t.Context(), "b", amount{0}); got != 2 || err != nil {
			t.Errorf("got the total %d and the error %v, want 2", got, err)
		}
	})
}

func TestCallThatTimesOutDuringLoadDoesNotStart(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		s, _ := startCounters(t, limpet.WithExecutionTimeout(time.Second))
		done := make(chan struct{})
		s.on("load", blockUntil(done))
		s.wantFailure(s.addOnce)
		s.wantSteps("load a")
		close(done)
		s.wantSteps("")
		s.wantTotal(s.addOnce, 1)
		s.wantSteps("add a, save a")
	})
}

func TestStoppingWorkerSavesItsKeys(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		s, cluster := startCounters(t)
		s.wantTotal(s.add, 1)
		wantNoError(t, cluster.RestartWorker())
		s.wantTotal(s.add, 2)
		s.wantSteps("load a, add a, save a, close a, load a, add a")
		s.on("save", failStep, failStep, failStep, failStep)
		if err := cluster.RestartWorker(); !errors.Is(err, limpet.ErrUnsavedKeys) {
			t.Errorf("got %v, want ErrUnsavedKeys", err)
		}
	})
}

// streamText returns the text of a call, with a bar for each new attempt.
func streamText[Out any](ctx context.Context, call *limpet.Call[Out]) (text string, err error) {
	for chunk, err := range call.Stream(ctx) {
		if err != nil {
			return text, err
		}
		if text += chunk.Text; chunk.NewAttempt {
			text += "|"
		}
	}
	return text, nil
}

func TestStreamMarksNewAttempts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, _ := startCounters(t, limpet.WithRetries(2))
		send := func(result error) func(limpet.Context) error {
			return func(ctx limpet.Context) error {
				return errors.Join(ctx.Stream([]byte("a")), ctx.Stream([]byte("b")), result)
			}
		}
		s.on("add", failStep, send(errInjected), send(nil))
		call := s.start(s.add, "a")
		if got, err := streamText(t.Context(), call); got != "ab|ab" || err != nil {
			t.Errorf("got %q and the error %v", got, err)
		}
		for _, err := range call.Stream(t.Context()) {
			wantNoError(t, err)
			break
		}
	})
}

func TestStreamContinuesAtAnotherNode(t *testing.T) {
	chunk := func(latest, attempt int32, index int64, text string) any {
		return &compat.WorkflowEvent{
			EventType: compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM, RetryCount: &latest, LimpetTextAttempt: &attempt, EventIndex: &index, EventPayload: text,
		}
	}
	restarted := &compat.WorkflowEvent{EventType: compat.ResourceEventType_RESOURCE_EVENT_TYPE_STARTED, RetryCount: new(int32(1))}
	down, end := status.Error(codes.Unavailable, "down"), &compat.WorkflowEvent{Hangup: true}
	for want, second := range map[string][]any{
		"abc":    {chunk(0, 0, 0, "a"), chunk(0, 0, 1, "b"), chunk(0, 0, 2, "c"), end},
		"ab|":    {restarted, chunk(1, 0, 0, "a"), chunk(1, 0, 1, "b"), chunk(1, 0, 2, "c"), end},
		"ab|xy":  {restarted, chunk(1, 0, 0, "a"), chunk(1, 0, 1, "b"), chunk(1, 1, 0, "x"), chunk(1, 1, 1, "y"), end},
		"ab|x|z": {restarted, chunk(2, 0, 0, "a"), chunk(2, 0, 1, "b"), chunk(2, 1, 0, "x"), chunk(2, 2, 0, "z"), end},
		"ab":     {status.Error(codes.NotFound, "deleted")},
	} {
		testkit.Within(t, time.Second, func(t *testing.T) {
			w, s := newFakeCluster(t), newCounterService(t)
			call := s.start(limpet.NewCaller[amount, int](w.client, "counter", "add"), "a")
			go func() {
				for _, messages := range [][]any{{chunk(0, 0, 0, "a"), chunk(0, 0, 1, "b"), down}, second} {
					stream := <-w.streams
					for _, m := range messages {
						stream.replies <- m
					}
				}
			}()
			if got, err := streamText(t.Context(), call); got != want || (status.Code(err) == codes.NotFound) != (want == "ab") {
				t.Errorf("got %q and the error %v, want %q", got, err, want)
			}
		})
	}
}

// counterTask returns the assignment of a call of the method add, or of a free run.
func counterTask(action, key string, fence int) *compat.AssignedAction {
	a := newAssignment(action, 0)
	a.TaskRunExternalId = fmt.Sprint(action, key, fence)
	if action == freeAction {
		a.ActionPayload = fmt.Sprintf(`{"input":{"space":"counter","key":%q,"fence":"%d","reason":"idle"}}`, key, fence)
		a.Priority = 3
		return a
	}
	a.ActionPayload = fmt.Sprintf(`{"input":{"key":%q,"input":{"n":1}}}`, key)
	a.AdditionalMetadata = new(fmt.Sprintf(`{"limpet.pin.key":%q,"limpet.pin.fence":"%d"}`, key, fence))
	return a
}

const addAction, freeAction = "counter.add:add", "counter-free:free"

func TestFenceDecidesAboutInstance(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newCounterService(t)
		w := newFakeCluster(t)
		stream, stop := w.startWorker(t, s.declare(w.client, limpet.ClassOptions{}))
		for _, c := range []struct {
			task  *compat.AssignedAction
			steps string
			fails bool
		}{
			{counterTask(addAction, "a", 2), "load a, add a", false},
			{counterTask(addAction, "a", 4), "close a, load a, add a", false},
			{counterTask(addAction, "a", 3), "", true},
			{counterTask(freeAction, "a", 2), "", false},
			{counterTask(freeAction, "a", 5), "close a", false},
			{counterTask(freeAction, "b", 6), "", false},
			{counterTask(addAction, "b", 0), "", true},
		} {
			stream.send(c.task)
			s.wantSteps(c.steps)
			if reports := w.takeReports(); (len(reports[compat.StepActionEventType_STEP_EVENT_TYPE_FAILED]) == 1) != c.fails {
				t.Errorf("%s: got the reports %v", c.task.GetTaskRunExternalId(), reports)
			}
		}
		wantNoError(t, stop())
	})
}

func TestLeftoversAreClosedWithoutSave(t *testing.T) {
	testkit.Within(t, time.Hour, func(t *testing.T) {
		s := newCounterService(t)
		w := newFakeCluster(t)
		w.answer = func(c fakeCall, reply any) error {
			if r, ok := c.request.(*limpetv1.FindStaleKeysRequest); ok { // the cluster has moved all keys but "kept"
				stale := slices.DeleteFunc(slices.Clone(r.GetKeys()), func(k *limpetv1.FencedKey) bool { return k.GetKey() == "kept" })
				reply.(*limpetv1.FindStaleKeysResponse).Keys = stale //nolint:forcetypeassert // the reply to this request has this type
			}
			return nil
		}
		stream, stop := w.startWorker(t, s.declare(w.client, limpet.ClassOptions{MaxKeys: 2, Idle: 90 * time.Second}))
		for i, key := range []string{"kept", "a", "b"} {
			stream.send(counterTask(addAction, key, i+1))
		}
		s.wantSteps("load kept, add kept, load a, add a, close a, load b, add b")
		if asked := w.takeCalls("FindStaleKeys"); len(asked) != 1 {
			t.Errorf("the worker asked %d times, want once, when it was full", len(asked))
		}
		time.Sleep(time.Minute)
		s.wantSteps("")
		time.Sleep(time.Minute)
		s.wantSteps("close b")

		// A cluster that doesn't answer delays a load, but doesn't prevent it.
		w.takeReports()
		w.answer = func(c fakeCall, _ any) error {
			if c.method == "FindStaleKeys" {
				return status.Error(codes.Unavailable, "down")
			}
			return nil
		}
		stream.send(counterTask(addAction, "c", 4))
		stream.send(counterTask(addAction, "d", 5))
		time.Sleep(6 * time.Second)
		s.wantSteps("load c, add c, load d, add d")
		wantText(t, fmt.Sprint(stop()), "not saved: 3 ") // the sweeps before the stop don't count
	})
}

func TestStoppedWorkerClosesAndCountsUnsavedKeys(t *testing.T) {
	for name, c := range map[string]struct {
		drain *limpetv1.DrainInfo // nil if no node answers
		want  string
	}{
		"keys are left":      {&limpetv1.DrainInfo{Keys: 2, UnsavedKeys: 3}, ": 2 "},
		"a restored cluster": {&limpetv1.DrainInfo{Drained: true}, ": 2 "},
		"no node answer":     {nil, ": 2 "},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				s := newCounterService(t)
				w := newFakeCluster(t)
				w.answer = func(_ fakeCall, reply any) error {
					if r, ok := reply.(*limpetv1.DrainWorkerResponse); ok {
						if r.Drain = c.drain; c.drain == nil {
							return status.Error(codes.Unavailable, "down")
						}
					}
					return nil
				}
				stream, stop := w.startWorker(t, s.declare(w.client, limpet.ClassOptions{}))
				stream.send(counterTask(addAction, "idle", 1))
				done := make(chan struct{})
				s.on("add", blockUntil(done))
				stream.send(counterTask(addAction, "busy", 2))
				err := stop()
				if !errors.Is(err, limpet.ErrUnsavedKeys) {
					t.Errorf("got %v, want ErrUnsavedKeys", err)
				}
				wantText(t, fmt.Sprint(err), c.want)
				s.wantSteps("load idle, add idle, load busy, add busy, close idle")
				close(done)
				s.wantSteps("close busy")
			})
		})
	}
}

// Workers and callers in other languages rely on these names and formats.
func TestClassOnTheWire(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newCounterService(t)
		w := newFakeCluster(t)
		classes := s.declare(w.client, limpet.ClassOptions{MaxKeys: 9, Idle: time.Minute, Age: time.Hour}, limpet.WithRetries(2))
		stream, stop := w.startWorker(t, classes)
		label := takeRequests[*compat.WorkerRegisterRequest](w, "Register")[0].GetLabels()["limpet.key.counter"].GetStrValue()
		if label != "max=9 idle=1m0s age=1h0m0s free=counter-free state=memory" {
			t.Errorf("the label is %q", label)
		}
		var got []string
		for _, put := range takeRequests[*limpetv1.PutClassWorkflowRequest](w, "PutClassWorkflow") {
			var flow compatv1.CreateWorkflowVersionRequest
			wantNoError(t, proto.Unmarshal(put.GetWorkflow(), &flow))
			task := flow.GetTasks()[0]
			got = append(got, fmt.Sprint(task.GetAction(), " ", task.GetRetries(), " ", task.GetTimeout()))
			for _, limit := range flow.GetConcurrencyArr() {
				got = append(got, fmt.Sprint(limit.GetName(), " ", limit.GetExpression(), " ", limit.GetMaxRuns()))
			}
		}
		const limit = "limpet.key.counter input.key 1"
		if want := []string{addAction + " 2 1m0s", limit, "counter.add_once:add_once 2 1m0s", limit, freeAction + " 1000000000 1h0m0s"}; !slices.Equal(got, want) {
			t.Errorf("got the workflows %q, want %q", got, want)
		}
		stream.send(counterTask(addAction, "a", 1))
		if got := w.takeReports()[compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED][0].GetEventPayload(); got != `{"output":1}` {
			t.Errorf("the output is %s", got)
		}
		s.start(s.add, "a")
		_, err := limpet.NewCaller[struct{}, struct{}](w.client, "counter", "reset").Start(t.Context(), "b", struct{}{})
		wantNoError(t, err)
		want := []*compatv1.TriggerWorkflowRequest{{Name: "counter.add", Input: `{"key":"a","input":{"n":1}}`}, {Name: "counter.reset", Input: `{"key":"b"}`}}
		triggers := takeRequests[*compatv1.TriggerWorkflowRequest](w, "TriggerWorkflow")
		if !slices.EqualFunc(triggers, want, func(a, b *compatv1.TriggerWorkflowRequest) bool { return proto.Equal(a, b) }) {
			t.Errorf("got the triggers %v, want %v", triggers, want)
		}
		stream.send(counterTask(freeAction, "a", 1))
		wantNoError(t, stop())
	})
}

type withoutHooks struct{ limpet.Instance }

func (w *withoutHooks) Name(limpet.Context, struct{}) (string, error) {
	return fmt.Sprint(w.Key, w.Fence), nil
}

type withWrongHook struct{ withoutHooks }

func (*withWrongHook) Save(context.Context) error { return nil }

func TestClassNeedsNoHooks(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "plain", func() *withoutHooks { return new(withoutHooks) }, limpet.ClassOptions{})
		name := limpet.NewMethod(class, "name", (*withoutHooks).Name)
		cluster.StartWorker(limpet.WithClasses(class))
		last := fmt.Sprint("a", time.Now().UnixMicro()-1) // fences follow the time, and have the same length
		for range 2 {
			got, err := name.Call(t.Context(), "a", struct{}{})
			if len(got) != len(last) || got <= last || got[0] != 'a' || err != nil {
				t.Errorf("got %q and the error %v, want the key and a higher fence than in %q", got, err, last)
			}
			last = got
			wantNoError(t, cluster.RestartWorker())
		}
	})
}

// HTTP clients often send {} for no argument.
func TestMethodWithoutArgumentAcceptsEmptyObject(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "plain", func() *withoutHooks { return new(withoutHooks) }, limpet.ClassOptions{})
		limpet.NewMethod(class, "name", (*withoutHooks).Name)
		cluster.StartWorker(limpet.WithClasses(class))
		name := limpet.NewCaller[json.RawMessage, string](cluster.Client(), "plain", "name")
		for argument, isValid := range map[string]bool{`{}`: true, `null`: true, `{"n":1}`: false, `[]`: false} {
			if _, err := name.Call(t.Context(), "a", json.RawMessage(argument)); (err == nil) != isValid {
				t.Errorf("%s: got the error %v", argument, err)
			}
		}
	})
}

func TestInvalidClassesAreRejected(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newFakeCluster(t).client
		declare := func(name string, options limpet.ClassOptions, save bool, methods ...string) limpet.AnyClass {
			class := limpet.NewClass(c, name, func() *withoutHooks { return new(withoutHooks) }, options)
			for _, method := range methods {
				opts := []limpet.MethodOption{limpet.WithRetries(1)}
				if save {
					opts = append(opts, limpet.WithSave())
				}
				limpet.NewMethod(class, method, (*withoutHooks).Name, opts...)
			}
			return class
		}
		var none limpet.ClassOptions
		wrongHook := limpet.NewClass(c, "c", func() *withWrongHook { return new(withWrongHook) }, none)
		limpet.NewMethod(wrongHook, "m", (*withWrongHook).Name)
		for want, classes := range map[string][]limpet.AnyClass{
			`"Chat"`:                     {declare("Chat", none, false, "m")},
			`"a.b"`:                      {declare("c", none, false, "a.b")},
			`"twice"`:                    {declare("c", none, false, "twice", "twice")},
			"NewMethod":                  {declare("c", none, false)},
			"WithSave":                   {declare("c", none, true, "m")},
			"MaxKeys is -1":              {declare("c", limpet.ClassOptions{MaxKeys: -1}, false, "m")},
			"Idle is 30ns":               {declare("c", limpet.ClassOptions{Idle: 30}, false, "m")},
			"Age is 9000h":               {declare("c", limpet.ClassOptions{Age: 9000 * time.Hour}, false, "m")},
			`class "same"`:               {declare("same", none, false, "m"), declare("same", none, false, "n")},
			"Save(limpet.Context) error": {wrongHook},
			"newInstance":                {limpet.NewClass[*withoutHooks](c, "c", nil, none)},
		} {
			_, err := limpet.NewWorker(c, "w", limpet.WithClasses(classes...))
			wantText(t, fmt.Sprint(err), want)
		}
		for _, call := range [][3]string{{"Chat", "m", "k"}, {"c", "", "k"}, {"c", "m", ""}, {"c", "m", "\xff"}, {"c", "m", strings.Repeat("k", 257)}} {
			if _, err := limpet.NewCaller[int, int](c, call[0], call[1]).Start(t.Context(), call[2], 1); err == nil {
				t.Errorf("the call %q was sent", call)
			}
		}
	})
}

func TestReleaseDropsStalledInstanceUnlessItIsNewer(t *testing.T) {
	for fence, want := range map[int]string{4: "close a", 2: ""} {
		testkit.Within(t, time.Minute, func(t *testing.T) {
			s := newCounterService(t)
			w := newFakeCluster(t)
			stream, stop := w.startWorker(t, s.declare(w.client, limpet.ClassOptions{}))
			proceed := make(chan struct{})
			s.on("add", blockUntil(proceed))
			stream.send(counterTask(addAction, "a", 4))
			s.wantSteps("load a, add a")
			release := counterTask(freeAction, "a", fence)
			release.ActionPayload = strings.Replace(release.GetActionPayload(), `"idle"`, `"released"`, 1)
			stream.send(release)
			time.Sleep(21 * time.Second)
			s.wantSteps("")
			close(proceed)
			s.wantSteps(want)
			if err := stop(); errors.Is(err, limpet.ErrUnsavedKeys) != (want == "") {
				t.Errorf("the stop returned %v, want an error only if the instance was left", err)
			}
		})
	}
}

func TestMethodCanStartCallOfItsOwnKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, _ := startCounters(t)
		s.on("add", func(ctx limpet.Context) error {
			call, err := s.add.Start(ctx, "a", amount{10})
			if err != nil {
				return err
			}
			_, resultErr := call.Result(ctx)
			if _, streamErr := streamText(ctx, call); !errors.Is(resultErr, limpet.ErrOwnKey) || !errors.Is(streamErr, limpet.ErrOwnKey) {
				t.Errorf("got %v and %v, want ErrOwnKey", resultErr, streamErr)
			}
			return nil
		})
		s.wantTotal(s.add, 1)
		s.wantTotal(s.add, 12)
	})
}

// A key loads while its worker stops, so this test repeats a scenario of tests/libraries/contract, which runs
// without the race detector and without synctest's check for leaked goroutines.
func TestSaveCanCallAnotherKeyWhileWorkerStops(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		s, cluster := startCounters(t)
		s.wantTotal(s.add, 1)
		s.on("save", func(ctx limpet.Context) error {
			_, err := s.add.Call(ctx, "b", amount{7})
			return err
		})
		if err := cluster.RestartWorker(); err != nil || s.stored["a"].total != 1 || s.stored["b"].total != 7 {
			t.Errorf("got the error %v and the store %v", err, s.stored)
		}
	})
}

func TestFencedClassIsSavedAgainAfterFailureWithoutFreeRun(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		s, w := newCounterService(t), newFakeCluster(t) // it ends a drain without free runs, like a restored cluster
		stream, stop := w.startWorker(t, s.declare(w.client, limpet.ClassOptions{Fenced: true}))
		stream.send(counterTask(addAction, "a", 1))
		s.on("save", func(ctx limpet.Context) error {
			ctx.Log("the context has no run")
			return ctx.Stream([]byte("so this fails"))
		})
		wantNoError(t, stop())
		s.wantSteps("load a, add a, save a, save a, close a")
	})
}

// The cluster answers, but sends no free runs. The worker saves up to 100 instances at once, and begins when a third of
// its drain timeout is left.
func TestAllInstancesAreRescuedBeforeTheDrainTimeout(t *testing.T) {
	const keys, drainTimeout, saveTime = 250, 90 * time.Second, time.Second
	testkit.Within(t, drainTimeout+time.Second, func(t *testing.T) {
		s, w := newCounterService(t), newFakeCluster(t)
		w.answer = func(_ fakeCall, reply any) error {
			if out, ok := reply.(*limpetv1.DrainWorkerResponse); ok {
				out.Drain = &limpetv1.DrainInfo{Keys: keys}
			}
			return nil
		}
		stream, stop := w.startWorker(t, s.declare(w.client, limpet.ClassOptions{Fenced: true}), limpet.WithDrainTimeout(drainTimeout))
		for i := range keys {
			stream.send(counterTask(addAction, fmt.Sprint(i), i+1))
		}
		began, starts := time.Now(), make(chan time.Duration, keys)
		s.on("save", slices.Repeat([]func(limpet.Context) error{func(limpet.Context) error {
			starts <- time.Since(began)
			time.Sleep(saveTime)
			return nil
		}}, keys)...)
		wantNoError(t, stop())
		got := map[time.Duration]int{}
		for len(starts) > 0 {
			got[<-starts]++
		}
		if want := map[time.Duration]int{time.Minute: 100, time.Minute + saveTime: 100, time.Minute + 2*saveTime: 50}; !maps.Equal(got, want) {
			t.Errorf("got these numbers of saves by their start: %v, want %v", got, want)
		}
	})
}

func TestSweepAsksAboutManyKeysInSeveralCalls(t *testing.T) {
	const keys = 1002
	testkit.Within(t, time.Second, func(t *testing.T) {
		s, w := newCounterService(t), newFakeCluster(t)
		var sizes []int
		w.answer = func(c fakeCall, reply any) error {
			if r, ok := c.request.(*limpetv1.FindStaleKeysRequest); ok {
				sizes = append(sizes, len(r.GetKeys()))
				reply.(*limpetv1.FindStaleKeysResponse).Keys = r.GetKeys() //nolint:forcetypeassert // the reply to this request has this type
			}
			return nil
		}
		stream, stop := w.startWorker(t, s.declare(w.client, limpet.ClassOptions{MaxKeys: keys}))
		for i := range keys + 1 {
			stream.send(counterTask(addAction, fmt.Sprint(i), i+1))
		}
		if !slices.Equal(sizes, []int{1000, 2}) {
			t.Errorf("got questions about %v keys, want [1000 2]", sizes)
		}
		wantText(t, fmt.Sprint(stop()), "not saved: 1 ")
	})
}

func TestFenceIsRenewedAfterFailedSave(t *testing.T) {
	const served = "load a, add a, add a, save a, close a"
	for _, want := range []struct {
		answer error
		steps  string
		fence  int64
	}{
		{nil, served, 5},
		{status.Error(codes.FailedPrecondition, "the task run has ended"), "", 0},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			s, w := newCounterService(t), newFakeCluster(t)
			w.answer = func(_ fakeCall, reply any) error {
				r, ok := reply.(*limpetv1.RenewFenceResponse)
				if !ok {
					return nil
				}
				r.Fence = want.fence
				return want.answer
			}
			stream, stop := w.startWorker(t, s.declare(w.client, limpet.ClassOptions{}))
			s.on("save", failStep)
			stream.send(counterTask("counter.add_once:add_once", "a", 1))
			s.wantSteps("load a, add a, save a, close a")
			for attempt := range int32(2) { // both were assigned before the renewal
				task := counterTask(addAction, "a", 1)
				task.RetryCount = attempt
				stream.send(task)
			}
			stream.send(counterTask(freeAction, "a", int(want.fence)))
			s.wantSteps(want.steps)
			if got := s.stored["a"].fence; got != want.fence {
				t.Errorf("%v: the store has the fence %d, want %d", want.answer, got, want.fence)
			}
			wantNoError(t, stop())
		})
	}
}
