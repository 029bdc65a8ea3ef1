package limpet_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func (s *chatService) publish(events ...any) func(limpet.Context) error {
	return func(ctx limpet.Context) (err error) {
		for _, event := range events {
			err = errors.Join(err, s.instance.Publish(ctx, event))
		}
		return err
	}
}

func (s *chatService) readCursor(to *string) func(limpet.Context) error {
	return func(ctx limpet.Context) (err error) {
		*to, err = s.instance.Cursor(ctx)
		return err
	}
}

func describeUpdate(u limpet.Update) string {
	return strings.Join(strings.Fields(strings.Join([]string{string(u.Kind), u.Method, u.JSON, u.Text, u.Status}, " ")), " ")
}

// watchClient watches the key k until the test ends. It returns a function that compares the updates since its previous call.
func watchClient(t *testing.T, c *limpet.Client, o limpet.WatchOptions) (wantUpdates func(string)) {
	t.Helper()
	updates, err := c.Watch(t.Context(), "chat", "k", o)
	if err != nil {
		t.Fatal(err)
	}
	received := make(chan string, 100)
	go func() {
		for update, err := range updates {
			if err != nil {
				received <- err.Error()
			} else {
				received <- describeUpdate(update)
			}
		}
	}()
	return func(want string) {
		t.Helper()
		var got []string
		for synctest.Wait(); len(received) > 0; {
			got = append(got, <-received)
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("got the updates %q, want %q", got, want)
		}
	}
}

func (s *chatService) watch(after string) (wantUpdates func(string)) {
	s.t.Helper()
	return watchClient(s.t, s.client, limpet.WatchOptions{After: after})
}

func TestEventIsEncodedWhenItIsPublished(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		wantUpdates, changing := s.watch(""), []int{1}
		wantNoError(t, s.run("", s.publish(changing, nil, json.RawMessage(` {"a": 1}`)), func(limpet.Context) error { changing[0]++; return nil }))
		wantUpdates(`event [1], event null, event {"a":1}`)
	})
}

func TestLoadedStateBringsItsOwnCursor(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startChats(t, intercept(func(_, reply any, send func() error) error {
			err := send()
			if loaded, ok := reply.(*limpetv1.LoadStateResponse); ok {
				loaded.Cursor = "a.b.41"
			}
			return err
		}))
		s.cluster.SetState("chat", "k", chatMemory{})
		var cursor string
		if wantNoError(t, s.run("a", s.publish(1), s.readCursor(&cursor))); cursor != "a.b.42" {
			t.Errorf("got the cursor %q, want a.b.42", cursor)
		}
	})
}

func TestWrongEventsAreRefused(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		wantUpdates := s.watch("")
		var ended limpet.Context
		s.on("load", func(ctx limpet.Context) error {
			wantText(t, fmt.Sprint(s.publish(1)(ctx)), "method")
			return nil
		})
		wantNoError(t, s.run("a", func(ctx limpet.Context) error {
			ended = ctx
			wantText(t, fmt.Sprint(s.publish(map[string]any{"x": math.NaN()})(ctx)), "event.x")
			wantText(t, fmt.Sprint(s.publish(json.RawMessage("\"\xff\""))(ctx)), "UTF-8")
			wantText(t, fmt.Sprint(new(storedChat).Publish(ctx, 1)), "another instance")
			return nil
		}))
		wantText(t, fmt.Sprint(s.publish(1)(ended)), "method")
		wantText(t, fmt.Sprint(s.readCursor(new(string))(ended)), "method")
		wantUpdates("")
	})
}

// Several watchers read while a call streams, so this test repeats a scenario of tests/libraries/contract, which runs
// without the race detector and without synctest's check for leaked goroutines.
func TestWatcherFollowsCallsAndTheirText(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		early, withoutCalls, returns := watchClient(t, s.client, limpet.WatchOptions{Calls: true}), s.watch(""), make(chan struct{})
		s.on("say", func(ctx limpet.Context) error {
			return errors.Join(s.publish(1)(ctx), ctx.Stream([]byte("hi")), limpet.StreamValue(ctx, 2), blockUntil(returns)(ctx))
		})
		call, err := s.say.Start(t.Context(), "k", "a")
		wantNoError(t, err)
		early("call say, chunk say hi, chunk say 2")
		late := watchClient(t, s.client, limpet.WatchOptions{Calls: true})
		close(returns)
		wantNoError(t, resultError(t, call))
		late("call say, chunk say hi, chunk say 2, event 1, end say COMPLETED")
		wantCode(t, s.run("x", failStep), limpet.CodeCrash)
		early("event 1, end say COMPLETED, call say, end say FAILED")
		withoutCalls("event 1")
	})
}

func TestLaterLoopContinuesAfterTheLastUpdate(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		updates, err := s.client.Watch(t.Context(), "chat", "k", limpet.WatchOptions{})
		wantNoError(t, err)
		var got []string
		for _, events := range [][]any{{1, 2}, {3}, nil} {
			wantNoError(t, s.run("", s.publish(events...)))
			for update, err := range updates {
				wantNoError(t, err)
				got = append(got, update.JSON)
				break
			}
		}
		if !slices.Equal(got, []string{"1", "2", "3"}) {
			t.Errorf("got the events %q, want 1 to 3", got)
		}
	})
}

func TestWrongWatchIsRefused(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		for want, c := range map[string][3]string{
			"name of the class": {"", "k", ""}, "key is": {"chat", "", ""}, "After is": {"chat", "k", "\xff"},
			"NotFound": {"other", "k", ""}, "InvalidArgument": {"chat", "k", "nonsense"},
		} {
			_, err := s.client.Watch(t.Context(), c[0], c[1], limpet.WatchOptions{After: c[2]})
			wantText(t, fmt.Sprint(err), want)
		}
	})
}

// scriptedWatch replaces a stream of WatchKey. Its script contains items and errors. Afterwards the stream is silent.
type scriptedWatch struct {
	grpc.ClientStream

	ctx       context.Context //nolint:containedctx // as in a real stream
	script    []any
	after     string
	withCalls bool
}

func (s *scriptedWatch) SendMsg(request any) error {
	r := request.(*limpetv1.WatchKeyRequest) //nolint:forcetypeassert // the method has this request
	s.after, s.withCalls = r.GetAfter(), r.GetWithCalls()
	return nil
}

func (*scriptedWatch) CloseSend() error { return nil }

func (s *scriptedWatch) RecvMsg(reply any) error {
	if len(s.script) == 0 {
		<-s.ctx.Done()
		return status.FromContextError(s.ctx.Err()).Err()
	}
	next := s.script[0]
	s.script = s.script[1:]
	if item, ok := next.(*limpetv1.WatchItem); ok {
		proto.Merge(reply.(proto.Message), &limpetv1.WatchKeyResponse{Items: []*limpetv1.WatchItem{item}}) //nolint:forcetypeassert // all replies are messages
		return nil
	}
	return next.(error) //nolint:forcetypeassert // a script has nothing else
}

// watchScripts watches a key with one script for each stream. The last script repeats.
func watchScripts(ctx context.Context, t *testing.T, streams *[]*scriptedWatch, scripts ...[]any) (iter.Seq2[limpet.Update, error], error) {
	t.Helper()
	open := func(ctx context.Context, _ *grpc.StreamDesc, _ *grpc.ClientConn, _ string, _ grpc.Streamer, _ ...grpc.CallOption) (grpc.ClientStream, error) {
		stream := &scriptedWatch{ctx: ctx, script: scripts[min(len(*streams), len(scripts)-1)]}
		*streams = append(*streams, stream)
		return stream, nil
	}
	cluster := limpettest.New(t, limpet.WithDialOptions(grpc.WithStreamInterceptor(open)))
	return cluster.Client().Watch(ctx, "chat", "k", limpet.WatchOptions{Calls: true})
}

// readUntilError returns the updates and the error that ends them.
func readUntilError(updates iter.Seq2[limpet.Update, error]) (_ string, last error) {
	var got []string
	for update, err := range updates {
		if last = err; err == nil {
			got = append(got, describeUpdate(update))
		}
	}
	return strings.Join(got, ", "), last
}

func startItem(cursor string) *limpetv1.WatchItem {
	return &limpetv1.WatchItem{Kind: limpetv1.WatchItem_START, Cursor: cursor}
}

func TestWatcherContinuesAfterTemporaryErrors(t *testing.T) {
	call := func(kind limpetv1.WatchItem_Kind, run, status string) *limpetv1.WatchItem {
		return &limpetv1.WatchItem{Kind: kind, RunId: run, Method: run, Status: status}
	}
	failures := [][]any{{io.EOF}, nil} // nil is silence
	for _, code := range []codes.Code{codes.Unavailable, codes.ResourceExhausted, codes.Internal, codes.Unknown} {
		failures = append(failures, []any{status.Error(code, "injected")})
	}
	for _, failure := range failures {
		testkit.Within(t, 3*time.Minute, func(t *testing.T) {
			var streams []*scriptedWatch
			updates, err := watchScripts(t.Context(), t, &streams,
				append([]any{startItem("s.1")}, failure...),
				append([]any{
					startItem("s.1"), call(limpetv1.WatchItem_CALL, "a", ""), call(limpetv1.WatchItem_CALL, "b", ""), call(limpetv1.WatchItem_CALL, "a", ""),
					&limpetv1.WatchItem{Kind: limpetv1.WatchItem_EVENT, Cursor: "s.2", Value: "2"}, call(limpetv1.WatchItem_END, "b", "FAILED"), call(99, "c", ""),
				}, failure...),
				failure,
				[]any{startItem("s.2"), &limpetv1.WatchItem{Kind: limpetv1.WatchItem_RESET, Cursor: "t.0"}, io.EOF},
				[]any{status.Error(codes.Unauthenticated, "revoked")},
			)
			wantNoError(t, err)
			got, err := readUntilError(updates)
			if want := "call a, call b, call a, event 2, end b FAILED, end a, reset"; got != want || status.Code(err) != codes.Unauthenticated {
				t.Errorf("after %v, got %q and the error %v, want %q and the refusal", failure, got, err, want)
			}
			var cursors []string
			for _, stream := range streams {
				if cursors = append(cursors, stream.after); stream.ctx.Err() == nil {
					t.Errorf("the stream after %q is still open", stream.after)
				}
			}
			if want := []string{"", "s.1", "s.2", "s.2", "t.0"}; !slices.Equal(cursors, want) {
				t.Errorf("after %v, the streams begin after %q, want %q", failure, cursors, want)
			}
		})
	}
}

func TestEachReconnectEndsOnlyTheCallsThatAreOpenThen(t *testing.T) {
	call := func(run string) *limpetv1.WatchItem {
		return &limpetv1.WatchItem{Kind: limpetv1.WatchItem_CALL, RunId: run, Method: run}
	}
	full := status.Error(codes.ResourceExhausted, "injected")
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		var streams []*scriptedWatch
		updates, err := watchScripts(t.Context(), t, &streams,
			[]any{startItem("s.1"), call("a"), call("b"), call("c"), full},
			[]any{startItem("s.2"), call("b"), full},
			[]any{startItem("s.3"), full},
			[]any{startItem("s.4"), call("d"), full},
			[]any{startItem("s.5"), status.Error(codes.Unauthenticated, "revoked")},
		)
		wantNoError(t, err)
		got, err := readUntilError(updates)
		if want := "call a, call b, call c, end a, end b, end c, call b, end b, call d, end d"; got != want || status.Code(err) != codes.Unauthenticated {
			t.Errorf("got %q and the error %v, want %q and the refusal", got, err, want)
		}
		for i, stream := range streams[1:] {
			if want := fmt.Sprint("s.", i+1); stream.after != want || !stream.withCalls {
				t.Errorf("stream %d begins after %q, with calls: %t; want %q, with calls", i+2, stream.after, stream.withCalls, want)
			}
		}
	})
}

func TestNewWatcherIsRefusedAtOnce(t *testing.T) {
	for code, want := range map[codes.Code]string{codes.ResourceExhausted: "injected", codes.PermissionDenied: "injected", codes.Unimplemented: "upgrade"} {
		testkit.AtOnce(t, func(t *testing.T) {
			_, err := watchScripts(t.Context(), t, new([]*scriptedWatch), []any{status.Error(code, "injected")})
			if wantText(t, fmt.Sprint(err), want); status.Code(err) != code {
				t.Errorf("got the error %v, want the code %s", err, code)
			}
		})
	}
}

func TestWatchEndsWithTheCauseOfItsContext(t *testing.T) {
	down := []any{status.Error(codes.Unavailable, "down")}
	for name, scripts := range map[string][][]any{
		"before the start":          {down},
		"in a quiet stream":         {{startItem("s.0")}},
		"during an outage":          {{startItem("s.0"), io.EOF}, down},
		"while streams keep ending": {{startItem("s.0"), io.EOF}},
	} {
		testkit.Within(t, 10*time.Second, func(t *testing.T) {
			ctx, cancel := context.WithTimeoutCause(t.Context(), 10*time.Second, errInjected)
			defer cancel()
			var streams []*scriptedWatch
			updates, err := watchScripts(ctx, t, &streams, scripts...)
			if err == nil {
				_, err = readUntilError(updates)
			}
			if !errors.Is(err, errInjected) || len(streams) > 30 {
				t.Errorf("%s: got the error %v after %d streams, want the cause after few streams", name, err, len(streams))
			}
		})
	}
}

func TestQuietWatchOutlastsSlowReaderAndEndsWithItsClient(t *testing.T) {
	testkit.Within(t, 11*time.Minute, func(t *testing.T) {
		opened := 0
		s := startChats(t, limpet.WithDialOptions(grpc.WithChainStreamInterceptor(
			func(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
				if method == limpetv1.Member_WatchKey_FullMethodName {
					opened++
				}
				return next(ctx, d, conn, method, opts...)
			})))
		updates, err := s.client.Watch(t.Context(), "chat", "k", limpet.WatchOptions{})
		wantNoError(t, err)
		wantNoError(t, s.run("a", s.publish(1)))
		time.Sleep(5 * time.Minute)
		time.AfterFunc(5*time.Minute, func() { _ = s.client.Close() })
		if got, err := readUntilError(updates); got != "event 1" || err == nil || opened != 1 {
			t.Errorf("got %q and the error %v with %d streams, want one event and an error with one stream", got, err, opened)
		}
	})
}

func TestRoomOfTheExample(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		rooms := limpet.NewClass(cluster.Client(), "chat", func() *room { return &room{} }, limpet.ClassOptions{})
		say, open := limpet.NewMethod(rooms, "say", (*room).Say), limpet.NewMethod(rooms, "open", (*room).Open)
		cluster.StartWorker(limpet.WithClasses(rooms))
		_, before := say.Call(t.Context(), "k", "a")
		page, err := open.Call(t.Context(), "k", struct{}{})
		_, after := say.Call(t.Context(), "k", "b")
		if wantNoError(t, errors.Join(before, err, after)); !slices.Equal(page.Lines, []string{"a"}) {
			t.Errorf("got the lines %q, want a", page.Lines)
		}
		watchClient(t, cluster.Client(), limpet.WatchOptions{After: page.Cursor})(`event "b"`)
	})
}

func TestWatchWithRealServices(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		s := &liveChats{chatService: &chatService{counterService: newCounterService(t)}}
		cluster := &echoCluster{Cluster: transporttest.New(t, transporttest.Config{Nodes: 2}), t: t}
		client, _ := cluster.connect(limpet.WithEndpoints("worker:0"))
		worker, err := limpet.NewWorker(client, "w", s.declareLive(client), limpet.WithoutGossip(), limpet.WithDrainTimeout(0))
		wantNoError(t, err)
		running := transporttest.Start(func() (any, error) { return nil, worker.Run(t.Context()) })
		t.Cleanup(func() { _, _ = running.Wait() })
		synctest.Wait()

		var first, shared string
		wantNoError(t, s.run("a", s.publish(1), s.readCursor(&first), s.publish(2)))
		watcher, _ := cluster.connect(limpet.WithEndpoints("caller:1", "caller:0"))
		wantUpdates, returns := watchClient(t, watcher, limpet.WatchOptions{After: first, Calls: true}), make(chan struct{})
		s.on("say", func(ctx limpet.Context) error {
			return errors.Join(s.publish(3)(ctx), ctx.Stream([]byte("hi")), blockUntil(returns)(ctx))
		})
		call := s.begin(s.say, "b")
		time.Sleep(time.Second)
		wantUpdates("event 2, call say, chunk say hi")
		for _, socket := range cluster.sockets {
			_ = socket.Close()
		}
		time.Sleep(time.Second)
		wantUpdates("end say, call say, chunk say hi")
		close(returns)
		s.wantLines(call, "[a b]")
		wantUpdates("event 3, end say COMPLETED")

		s.on("peek", s.readCursor(&shared))
		s.wantLines(s.begin(s.peek, ""), "[a b]")
		wantCode(t, s.run("x", s.publish("failed"), failStep), limpet.CodeCrash)
		wantEvents := s.watch(shared)
		wantNoError(t, s.run("", s.destroy, s.publish(4)))
		wantEvents("event 4")
		wantNoError(t, s.run("", s.destroy))
		wantEvents("reset")

		_, err = client.CreateTicket(t.Context(), "chat", "k", limpet.TicketOptions{User: "ann", Methods: []limpet.AnyMethod{s.say}, Watch: true})
		wantNoError(t, err)
		s.on("say", func(ctx limpet.Context) error { return s.publish(limpet.User(ctx))(ctx) })
		_, err = s.say.Call(t.Context(), "k", "", limpettest.AsUser("ann"))
		wantNoError(t, err)
		wantEvents(`event ""`) // a node takes the user only from a ticket
	})
}
