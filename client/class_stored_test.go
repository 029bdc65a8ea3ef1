package limpet_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type chatMemory struct {
	Lines []string `json:"lines"`
	Ratio float64  `json:"ratio"`
}

type storedChat struct {
	limpet.Stored[chatMemory]

	service *chatService
}

// chatService is the stored class "chat". It records its steps like the class "counter".
type chatService struct {
	*counterService

	client   *limpet.Client
	cluster  *limpettest.Cluster
	say      *limpet.Method[string, []string]
	instance *storedChat // the latest one
}

func (c *storedChat) Load(ctx limpet.Context) error {
	c.service.instance = c
	return c.service.step(ctx, "load", fmt.Sprint(c.State.Lines))
}

func (c *storedChat) Rollback(ctx limpet.Context) error {
	return errors.Join(ctx.Err(), c.service.step(ctx, "rollback", fmt.Sprint(c.State.Lines)))
}

func (c *storedChat) Close() error { return c.service.step(nil, "close", c.Key) }

// Say appends the text, unless it is empty.
func (c *storedChat) Say(ctx limpet.Context, text string) ([]string, error) {
	if text != "" {
		c.State.Lines = append(c.State.Lines, text)
	}
	err := c.service.step(ctx, "say", text)
	return c.State.Lines, err
}

func (s *chatService) declareChat(c *limpet.Client, options limpet.ClassOptions, opts ...limpet.MethodOption) limpet.WorkerOption {
	class := limpet.NewClass(c, "chat", func() *storedChat { return &storedChat{service: s} }, options)
	s.client, s.say = c, limpet.NewMethod(class, "say", (*storedChat).Say, opts...)
	return limpet.WithClasses(class)
}

func startChats(t *testing.T, opts ...limpet.Option) *chatService {
	t.Helper()
	s := &chatService{counterService: newCounterService(t)}
	s.cluster = limpettest.New(t, append(opts, s.logOption())...)
	s.cluster.StartWorker(s.declareChat(s.cluster.Client(), limpet.ClassOptions{Keep: 24 * time.Hour}))
	return s
}

// testChats runs a test in which no virtual time passes.
func testChats(t *testing.T, test func(*testing.T, *chatService)) {
	t.Helper()
	testkit.AtOnce(t, func(t *testing.T) { test(t, startChats(t)) })
}

// run calls say with the text, and lets the method execute the steps.
func (s *chatService) run(text string, steps ...func(limpet.Context) error) error {
	s.on("say", func(ctx limpet.Context) (err error) {
		for _, step := range steps {
			err = errors.Join(err, step(ctx))
		}
		return err
	})
	_, err := s.say.Call(s.t.Context(), "k", text)
	return err
}

func (s *chatService) timer(name string, after time.Duration, text string) func(limpet.Context) error {
	return func(ctx limpet.Context) error { return s.say.SetTimer(ctx, name, after, text) }
}

func (s *chatService) cancelTimer(name string) func(limpet.Context) error {
	return func(ctx limpet.Context) error { return s.instance.CancelTimer(ctx, name) }
}

func (s *chatService) destroy(ctx limpet.Context) error { return s.instance.Destroy(ctx) }

func (s *chatService) addLine(limpet.Context) error {
	s.instance.State.Lines = append(s.instance.State.Lines, "added")
	return nil
}

func (s *chatService) wantAnswer(text, want string) {
	s.t.Helper()
	if got, err := s.say.Call(s.t.Context(), "k", text); fmt.Sprint(got) != want || err != nil {
		s.t.Errorf("got %v and the error %v, want %s", got, err, want)
	}
}

// wantStored compares the stored lines, or "none" for a key without data.
func (s *chatService) wantStored(want string) {
	s.t.Helper()
	state, exists, err := limpet.ReadState[chatMemory](s.t.Context(), s.client, "chat", "k")
	if got := fmt.Sprint(state.Lines); err != nil || exists && got != want || !exists && want != "none" {
		s.t.Errorf("the key exists: %t, with %.100s and the error %v, want %s", exists, got, err, want)
	}
}

func wantCode(t *testing.T, err error, code string, parts ...string) {
	t.Helper()
	failed, ok := errors.AsType[*limpet.RunError](err)
	if !ok || failed.Code != code {
		t.Fatalf("got the error %#v, want the code %s", err, code)
	}
	wantText(t, failed.Message, parts...)
}

func TestFailedStoredCallLeavesNothing(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		s.wantAnswer("a", "[a]")
		wantCode(t, s.run("x", s.destroy, s.timer("t", 0, "x"), failStep), limpet.CodeCrash)
		wantCode(t, s.run("y", panicInStep), limpet.CodeCrash)
		wantCode(t, s.run("z", func(limpet.Context) error { s.instance.State.Ratio = math.NaN(); return nil }), limpet.CodeBadState, "state.ratio")
		s.wantAnswer("b", "[a b]")
		s.wantSteps("load [], say a, say x, rollback [a], say y, rollback [a], say z, rollback [a], say b")
	})
}

func TestInstanceFollowsReplacedState(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		s.wantAnswer("a", "[a]")
		s.cluster.SetState("chat", "k", json.RawMessage(`{"ratio": "many"}`))
		wantCode(t, s.run("x"), limpet.CodeBadState, `state.ratio is "many"`)
		_, _, err := limpet.ReadState[chatMemory](t.Context(), s.client, "chat", "k")
		if _, ok := errors.AsType[*limpet.StateError](err); !ok {
			t.Errorf("got the error %v, want a StateError", err)
		}
		s.cluster.SetState("chat", "k", map[string]any{"lines": []string{"b"}, "unknown": 1})
		s.wantAnswer("c", "[b c]")
		s.wantSteps("load [], say a, close k, load [b], say c")
		if all, _, err := limpet.ReadState[map[string]any](t.Context(), s.client, "chat", "k"); fmt.Sprint(all) != "map[lines:[b c] ratio:0 unknown:1]" {
			t.Errorf("got the state %v and the error %v", all, err)
		}
		wantNoError(t, s.run("d", func(limpet.Context) error { s.cluster.DeleteState("chat", "k"); return nil }))
		s.wantStored("[d]") // the call has started again
	})
}

func TestChangesOutsideOfMethodsAreNoticed(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		var ended limpet.Context
		wantNoError(t, s.run("a", func(ctx limpet.Context) error { ended = ctx; return nil }))
		s.instance.State.Lines[0] = "x"
		if copied, err := s.instance.CopyState(ended); fmt.Sprint(copied.Lines) != "[a]" || err != nil {
			t.Errorf("got the copy %v and the error %v", copied, err)
		}
		s.wantAnswer("b", "[a b]")
		s.wantLog("field=state.lines.0")
		for _, forbidden := range []func(limpet.Context) error{s.destroy, s.timer("t", 0, ""), s.cancelTimer("t")} {
			wantText(t, fmt.Sprint(forbidden(ended)), "only a running method")
		}
		s.on("rollback", s.addLine)
		wantCode(t, s.run("x", failStep), limpet.CodeCrash)
		s.wantLog("Rollback has changed")
		s.on("close", func(limpet.Context) error { s.instance.State.Ratio = 1; return nil })
		wantNoError(t, s.cluster.Release("chat", "k"))
		s.wantLog("field=state.ratio")
		s.on("load", s.addLine, s.timer("t", 0, "x"))
		wantCode(t, s.run("x"), limpet.CodeBadState, "Load has changed state.lines")
		wantCode(t, s.run("x"), limpet.CodeCrash, "only a running method")
		s.wantStored("[a b]")
	})
}

func TestWrongTimerIsRefused(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		of := func(class, method string) func(limpet.Context) error {
			return func(ctx limpet.Context) error {
				return limpet.NewCaller[int, int](s.client, class, method).SetTimer(ctx, "t", 0, 5)
			}
		}
		for text, step := range map[string]func(limpet.Context) error{
			`timer is ""`:      s.timer("", 0, ""),
			`timer is "\x00"`:  s.cancelTimer("\x00"),
			"delay is -1s":     s.timer("t", -time.Second, ""),
			"3650 days":        s.timer("t", 3651*24*time.Hour, ""),
			`input is "\xff"`:  s.timer("t", 0, "\xff"),
			"other.say":        of("other", "say"),
			"chat.missing":     of("chat", "missing"),
			"invalid argument": of("chat", "say"),
			"days from now":    func(ctx limpet.Context) error { return s.say.SetTimerAt(ctx, "t", time.Now().AddDate(500, 0, 0), "") },
		} {
			wantCode(t, s.run("x", step), limpet.CodeCrash, text)
		}
		s.wantStored("none")
	})
}

func (s *chatService) wantKeysInPages() {
	s.t.Helper()
	for _, key := range []string{"b/2", "a", "b/1", "b/3", "c"} {
		_, err := s.say.Call(s.t.Context(), key, "x")
		wantNoError(s.t, err)
	}
	for want, r := range map[string]limpet.KeyRange{"[b/1 b/2]": {Prefix: "b/", Limit: 2}, "[b/3]": {Prefix: "b/", After: "b/2"}} {
		if got, err := s.client.ListKeys(s.t.Context(), "chat", r); fmt.Sprint(got) != want || err != nil {
			s.t.Errorf("got %v and the error %v, want %s", got, err, want)
		}
	}
}

func TestListOfKeysGoesOnAfterAShortPage(t *testing.T) {
	// Each character of keys is a key.
	type page struct {
		after      string
		limit      int32
		keys, next string
	}
	for name, c := range map[string]struct {
		limit int
		pages []page
	}{
		"full":               {5, []page{{"0", 5, "abcde", "e"}}},
		"last":               {5, []page{{"0", 5, "ab", ""}}},
		"short and full":     {5, []page{{"0", 5, "ab", "b"}, {"b", 3, "cde", "e"}}},
		"two short and last": {5, []page{{"0", 5, "a", "a"}, {"a", 4, "bc", "c"}, {"c", 2, "d", ""}}},
		"two short and full": {5, []page{{"0", 5, "a", "a"}, {"a", 4, "bcd", "d"}, {"d", 1, "e", "e"}}},
		"the default limit":  {0, []page{{"0", 100, "a", "a"}, {"a", 99, "b", ""}}},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				var want []string
				pages := c.pages
				cluster := limpettest.New(t, intercept(func(request, reply any, send func() error) error {
					out, isList := reply.(*limpetv1.ListStatesResponse)
					if !isList {
						return send()
					}
					if len(pages) == 0 {
						return status.Error(codes.InvalidArgument, "no page is left")
					}
					p := pages[0]
					wantRequest := &limpetv1.ListStatesRequest{Space: "chat", Prefix: "p", After: p.after, Limit: p.limit}
					if got, _ := request.(proto.Message); !proto.Equal(got, wantRequest) {
						t.Errorf("got the request %v, want %v", got, wantRequest)
					}
					for _, key := range p.keys {
						out.Keys, want = append(out.Keys, &limpetv1.StoredKeyInfo{Key: string(key)}), append(want, string(key))
					}
					out.Next, pages = p.next, pages[1:]
					return nil
				}))
				got, err := cluster.Client().ListKeys(t.Context(), "chat", limpet.KeyRange{Prefix: "p", After: "0", Limit: c.limit})
				if !slices.Equal(got, want) || len(pages) > 0 || err != nil {
					t.Errorf("got %q and the error %v, with %d unread pages; want %q from all pages", got, err, len(pages), want)
				}
			})
		})
	}
}

func TestTimesOfACommitOnTheWire(t *testing.T) {
	const day = 24 * time.Hour
	testkit.AtOnce(t, func(t *testing.T) {
		var got *limpetv1.Commit
		s := startChats(t, intercept(func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.CommitCallRequest); ok {
				got = r.GetCommit()
			}
			return send()
		}))
		now := time.Now()
		for delay, ms := range map[time.Duration]int64{
			time.Second + 1: 1001, 90 * time.Minute: 5_400_000, 30 * day: 2_592_000_000, 3650 * day: 315_360_000_000,
		} {
			at := func(ctx limpet.Context) error {
				return s.say.SetTimerAt(ctx, "at", now.Add(delay).In(time.FixedZone("east", 19800)), "b")
			}
			wantNoError(t, s.run("", s.timer("after", delay, "a"), at))
			want := []*limpetv1.TimerSetting{
				{Name: "after", Method: "say", Argument: `"a"`, AfterMs: ms}, {Name: "at", Method: "say", Argument: `"b"`, AtUnixMs: now.UnixMilli() + ms},
			}
			isEqual := slices.EqualFunc(got.GetTimers(), want, func(a, b *limpetv1.TimerSetting) bool { return proto.Equal(a, b) })
			if !isEqual || got.GetKeepMs() != day.Milliseconds() {
				t.Errorf("got the commit %v for the delay %v, want the timers %v, and a day for keep", got, delay, want)
			}
		}
		if wantNoError(t, s.run("")); len(got.GetTimers()) > 0 || got.GetKeepMs() != day.Milliseconds() {
			t.Errorf("got the commit %v for a call without changes, want only a day for keep", got)
		}
	})
}

func TestInterceptorThatRepeatsOrFailsAStoredCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var failure atomic.Pointer[error]
		failure.Store(new(error))
		s := startChats(t, limpet.WithInterceptor(func(ctx context.Context, _ limpet.TaskInfo, next func(context.Context) error) error {
			return errors.Join(next(ctx), next(ctx), *failure.Swap(new(error)))
		}))
		s.wantAnswer("a", "[a]")
		failure.Store(&errInjected)
		wantCode(t, s.run("x"), limpet.CodeCrash)
		s.wantAnswer("b", "[a b]")
	})
}

// intercept calls change instead of each unary call. change can make the call with send.
func intercept(change func(request, reply any, send func() error) error) limpet.Option {
	return limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return change(request, reply, func() error { return next(ctx, method, request, reply, conn, opts...) })
		}))
}

func TestCallWithAnotherVersionWaitsForTheEarlierReport(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		answer := make(chan struct{})
		s := startChats(t, intercept(func(request, _ any, send func() error) error {
			if _, isCommit := request.(*limpetv1.CommitCallRequest); isCommit {
				<-answer
			}
			return send()
		}))
		call, err := s.say.Start(t.Context(), "k", "x")
		wantNoError(t, err)
		s.wantSteps("load [], say x")
		wantNoError(t, call.Cancel(t.Context()))
		_, err = s.say.Start(t.Context(), "k", "a")
		wantNoError(t, err)
		s.wantSteps("")
		close(answer)
		s.wantSteps("rollback [], say a")
		s.wantStored("[a]")
	})
}

func TestRefusedCommitFailsTheCallAtOnce(t *testing.T) {
	for _, code := range []codes.Code{codes.ResourceExhausted, codes.InvalidArgument} {
		testkit.AtOnce(t, func(t *testing.T) {
			s := startChats(t, intercept(func(request, _ any, send func() error) error {
				if _, isCommit := request.(*limpetv1.CommitCallRequest); isCommit {
					return status.Error(code, "injected")
				}
				return send()
			}))
			wantCode(t, s.run("x"), limpet.CodeCrash, "refused the commit", "injected")
		})
	}
}

func TestCompletedCallThatWasNotRecorded(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startChats(t, intercept(func(request, reply any, send func() error) error {
			if report, ok := request.(*compat.StepActionEvent); ok && report.GetEventPayload() != "" {
				report.EventPayload = "gone" // a node sends such a result as an error without a mark
			}
			if call, ok := reply.(*limpetv1.GetCallResponse); ok {
				call.Status, call.Code, call.Error = "COMPLETED", limpet.CodeNotRecorded, "the result was not recorded"
				return nil
			}
			return send()
		}))
		err := s.run("x", failStep)
		wantCode(t, err, limpet.CodeNotRecorded)
		if failed, _ := errors.AsType[*limpet.RunError](err); !failed.HasCompleted {
			t.Errorf("got %#v, want a completed call", failed)
		}
	})
}

func TestStoredClassOnTheWire(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := &chatService{counterService: newCounterService(t)}
		w := newFakeCluster(t)
		stream, stop := w.startWorker(t, s.declareChat(w.client, limpet.ClassOptions{Unrecorded: true}, limpet.WithBackoff(2, time.Minute), limpet.WithScheduleTimeout(time.Hour)))
		var got []string
		for _, put := range takeRequests[*limpetv1.PutClassWorkflowRequest](w, "PutClassWorkflow") {
			var flow compatv1.CreateWorkflowVersionRequest
			wantNoError(t, proto.Unmarshal(put.GetWorkflow(), &flow))
			task := flow.GetTasks()[0]
			got = append(got, fmt.Sprintln(task.GetAction(), put.GetOptions().GetStored(), put.GetOptions().GetUnrecorded(), task.GetBackoffMaxSeconds(), task.GetScheduleTimeout()))
		}
		if want := []string{"chat.say:say:stored true true 60 1h0m0s\n", "chat-free:free false true 15 \n"}; !slices.Equal(got, want) {
			t.Errorf("got the workflows %q, want %q", got, want)
		}
		if actions := takeRequests[*compat.WorkerRegisterRequest](w, "Register")[0].GetActions(); !slices.Contains(actions, "chat.say:say") || !slices.Contains(actions, "chat.say:say:stored") {
			t.Errorf("got the actions %q", actions)
		}
		withoutVersion := counterTask("chat.say:say", "k", 1)
		withoutVersion.ActionPayload = `{"input":{"key":"k","input":"a"}}`
		stream.send(withoutVersion)
		s.wantSteps("")
		wantText(t, w.takeReports()[compat.StepActionEventType_STEP_EVENT_TYPE_FAILED][0].GetEventPayload(), "has no version")
		wantNoError(t, stop())
	})
}

func TestStoppingWorkerWithoutClusterDoesNotWaitForStoredInstances(t *testing.T) {
	testkit.Within(t, 4*time.Second, func(t *testing.T) {
		s := startChats(t, intercept(func(request, _ any, send func() error) error {
			if _, isDrain := request.(*limpetv1.DrainWorkerRequest); isDrain {
				return status.Error(codes.Unavailable, "injected")
			}
			return send()
		}))
		s.wantAnswer("a", "[a]")
		wantNoError(t, s.cluster.RestartWorker())
		s.wantSteps("load [], say a, close k")
	})
}

type plainStored[S any] struct{ limpet.Stored[S] }

type withWrongRollback struct{ limpet.Stored[chatMemory] }

func (*withWrongRollback) Rollback() {}

func declareNoOp[T limpet.Stateful](c *limpet.Client, instance T, options limpet.ClassOptions, opts ...limpet.MethodOption) limpet.WorkerOption {
	class := limpet.NewClass(c, "thing", func() T { return instance }, options)
	limpet.NewMethod(class, "go", func(T, limpet.Context, struct{}) (int, error) { return 0, nil }, opts...)
	return limpet.WithClasses(class)
}

func TestInvalidStoredClassesAreRejected(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, none, valid := limpettest.New(t).Client(), limpet.ClassOptions{}, &plainStored[chatMemory]{}
		for text, class := range map[string]limpet.WorkerOption{
			"must be a struct": declareNoOp(c, &plainStored[[]string]{}, none),
			"state.F":          declareNoOp(c, &plainStored[struct{ F func() }]{}, none),
			"Rollback":         declareNoOp(c, &withWrongRollback{}, none),
			"Fenced is true":   declareNoOp(c, valid, limpet.ClassOptions{Fenced: true}),
			"Keep is -1s":      declareNoOp(c, valid, limpet.ClassOptions{Keep: -time.Second}),
			"remove WithSave":  declareNoOp(c, valid, none, limpet.WithSave()),
			"stores nothing":   declareNoOp(c, &withoutHooks{}, limpet.ClassOptions{Keep: time.Hour}),
		} {
			_, err := limpet.NewWorker(c, "w", class)
			wantText(t, fmt.Sprint(err), text)
		}
		valid.State.Ratio = 1
		for text, declare := range map[string]func(*limpet.Client) limpet.WorkerOption{
			"SetDefaults": func(c *limpet.Client) limpet.WorkerOption { return declareNoOp(c, valid, none) },
			"interface":   func(c *limpet.Client) limpet.WorkerOption { return declareNoOp[limpet.Stateful](c, valid, none) },
		} {
			cluster := limpettest.New(t, limpet.WithLogger(slog.New(slog.DiscardHandler)))
			cluster.StartWorker(declare(cluster.Client()))
			_, err := limpet.NewCaller[struct{}, int](cluster.Client(), "thing", "go").Call(t.Context(), "k", struct{}{})
			wantCode(t, err, limpet.CodeCrash, text)
		}
	})
}

func TestStoredClassWithRealServices(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		s, cluster := &chatService{counterService: newCounterService(t)}, transporttest.New(t, transporttest.Config{})
		dial := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return cluster.Nodes[0].Connect(ctx) })
		wire := &echoCluster{t: t, wireCalls: map[string]int{}}
		client, err := limpet.New(limpet.WithToken(cluster.Token), limpet.WithEndpoints("node:0"), s.logOption(), limpet.WithCallStream(true),
			limpet.WithDialOptions(dial, grpc.WithStatsHandler(wire)))
		wantNoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
		worker, err := limpet.NewWorker(client, "w", s.declareChat(client, limpet.ClassOptions{}), limpet.WithoutGossip(), limpet.WithDrainTimeout(0))
		wantNoError(t, err)
		running := transporttest.Start(func() (any, error) { return nil, worker.Run(t.Context()) })
		t.Cleanup(func() { _, _ = running.Wait() })
		synctest.Wait()

		wantCode(t, s.run("x", failStep), limpet.CodeCrash)
		synctest.Wait() // the first call opens the stream, but doesn't wait for it
		wantNoError(t, s.run("a", s.timer("t", 0, "b")))
		time.Sleep(2 * time.Second)
		s.wantAnswer("c", "[a b c]")
		s.wantStored("[a b c]")
		wantNoError(t, s.run("", func(ctx limpet.Context) error { return do(ctx, "a", context.Cause, limpet.AtMostOnce()) }))
		wire.wantWireCalls(limpetv1.Member_PutStep_FullMethodName, 0)
		wire.wantWireCalls(limpetv1.Member_CommitCall_FullMethodName, 0)
		wire.wantWireCalls(limpetv1.Member_LoadState_FullMethodName, 0)
		wantNoError(t, s.run("", s.destroy))
		s.wantStored("none")
		s.wantKeysInPages()
	})
}
