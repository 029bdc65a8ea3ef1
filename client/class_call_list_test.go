package limpet_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestReloadedPageFindsTheLatestAttemptOfARunningCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, cluster := startCounters(t, limpet.WithRetries(2))
		gate := make(chan struct{})
		say := func(text string, wait <-chan struct{}, result error) func(limpet.Context) error {
			return func(ctx limpet.Context) error {
				if wantNoError(t, ctx.Stream([]byte(text))); wait != nil {
					<-wait
				}
				return result
			}
		}
		s.on("add", say("dead", nil, errInjected), say("live", gate, errInjected), say("last", nil, nil))
		running := s.start(s.add, "a")
		waiting, err := s.add.Start(t.Context(), "a", amount{7}, limpettest.AsUser("ada"))
		wantNoError(t, err)
		synctest.Wait()
		calls, err := cluster.Client().ListCalls(t.Context(), "counter", "a")
		if err != nil || len(calls) != 2 || calls[0].RunID != running.RunID() || !calls[0].IsRunning {
			t.Fatalf("got the calls %+v and the error %v, want the running call first", calls, err)
		}
		if c := calls[1]; c.RunID != waiting.RunID() || c.Method != "add" || c.IsRunning || c.User != "ada" || string(c.Argument) != `{"n":7}` || !c.Created.Equal(time.Now()) {
			t.Errorf("got the call %+v, want the waiting call", c)
		}
		attached, err := s.add.AttachLatest(t.Context(), "a", calls[0].RunID)
		wantNoError(t, err)
		go func() { synctest.Wait(); close(gate) }()
		if got, err := streamText(t.Context(), attached); got != "live|last" || err != nil {
			t.Errorf("got the text %q and the error %v", got, err)
		}
	})
}

func TestListCallsReadsAllPagesAndExplainsOldNodes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := limpettest.New(t, intercept(func(request, reply any, _ func() error) error {
			r, _ := request.(*limpetv1.ListCallsRequest)
			page, _ := reply.(*limpetv1.ListCallsResponse)
			if r.GetKey() == "old" {
				return status.Error(codes.Unimplemented, "unknown method")
			}
			if page.Calls = []*limpetv1.UnfinishedCall{{RunId: "after " + r.GetAfter()}}; r.GetAfter() == "" {
				page.Next = "1"
			}
			return nil
		})).Client()
		if calls, err := client.ListCalls(t.Context(), "chat", "k"); len(calls) != 2 || calls[1].RunID != "after 1" || err != nil {
			t.Errorf("got the calls %+v and the error %v, want two pages", calls, err)
		}
		_, err := client.ListCalls(t.Context(), "chat", "old")
		wantText(t, fmt.Sprint(err), "level 11", "upgrade the nodes first")
	})
}

func TestStreamContinuesAtTheAttemptThatANodeNames(t *testing.T) {
	chunk := func(attempt int32, index int64, text string) *compat.WorkflowEvent {
		return &compat.WorkflowEvent{
			EventType: compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM, LimpetTextAttempt: &attempt, EventIndex: &index, EventPayload: text, LimpetIsDropped: text == "",
		}
	}
	for want, second := range map[string][]*compat.WorkflowEvent{
		"1 2 3":       {chunk(0, 0, "dead"), chunk(2, 0, "a"), chunk(2, 1, "bb"), chunk(2, 2, "ccc")},
		"1 2 new 4":   {chunk(2, 0, "a"), chunk(3, 5, "next")},
		"1 2 dropped": {chunk(2, 1, ""), chunk(2, 1, "")},
	} {
		testkit.Within(t, time.Second, func(t *testing.T) {
			w, s := newFakeCluster(t), newCounterService(t)
			call := s.start(limpet.NewCaller[amount, int](w.client, "counter", "add"), "a")
			go func() {
				stream := <-w.streams
				for _, m := range []any{chunk(2, 0, "a"), chunk(2, 1, "bb"), status.Error(codes.Unavailable, "down")} {
					stream.replies <- m
				}
				stream = <-w.streams
				for _, m := range append(second, &compat.WorkflowEvent{Hangup: true}) {
					stream.replies <- m
				}
			}()
			wantChunkSizes(t, call, want)
		})
	}
}

func TestErrorOfALargeArgumentNamesMaxMessage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		say := limpet.NewCaller[string, string](limpettest.New(t).Client(), "chat", "say")
		for _, size := range []int{4 << 20, 16 << 20} {
			_, err := say.Start(t.Context(), "k", strings.Repeat("x", size))
			wantText(t, fmt.Sprint(err), "max-message")
		}
	})
}
