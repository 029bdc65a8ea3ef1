package main

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
)

// These tests try the recipes at their failures. tests/documents runs the commands of their pages on a real node.

// shop is a fake cluster whose worker serves the recipes.
type shop struct {
	*limpettest.Cluster

	t *testing.T
}

func newShop(t *testing.T) shop {
	t.Helper()
	cluster := limpettest.New(t)
	cluster.StartWorker(declareAll(cluster.Client()))
	return shop{cluster, t}
}

// call calls a method. The path is CLASS/KEY/METHOD.
func call[Out, In any](s shop, path string, in In, opts ...limpet.RunOption) Out {
	s.t.Helper()
	names := strings.Split(path, "/")
	out, err := limpet.NewCaller[In, Out](s.Client(), names[0], names[2]).Call(s.t.Context(), names[1], in, opts...)
	if err != nil {
		s.t.Fatal(err)
	}
	return out
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %.200v, want %.200v", any(got), any(want))
	}
}

func TestOrderIsChargedOnce(t *testing.T) {
	for _, c := range []struct {
		name, status string
		planKill     func(*limpettest.Cluster)
		bankError    error
	}{
		{"no fault", "paid", func(*limpettest.Cluster) {}, nil},
		{"kill after the step", "paid", func(c *limpettest.Cluster) { c.KillWorkerAfterStep("bank") }, nil},
		{"kill in the step", "unknown", func(c *limpettest.Cluster) { c.KillWorkerAfterStep("bank", limpettest.BeforeStoring()) }, nil},
		{"error", "unknown", func(*limpettest.Cluster) {}, errors.New("no answer")},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := shop{limpettest.New(t), t}
				var charges []string
				s.StartWorker(limpet.WithClasses(declareOrders(s.Client(), func(_ context.Context, order string, cents int) error {
					charges = append(charges, fmt.Sprint(order, ": ", cents))
					return c.bankError
				})))
				c.planKill(s.Cluster)
				equal(t, call[string](s, "order/17/pay", 4000), "paying")
				s.Advance(time.Hour)
				equal(t, call[string](s, "order/17/pay", 4000), c.status)
				_, err := limpet.NewCaller[int, none](s.Client(), "order", "charge").Call(t.Context(), "17", 4000)
				equal(t, status.Code(err), codes.InvalidArgument)
				s.Advance(time.Hour)
				equal(t, charges, []string{"17: 4000"})
				equal(t, len(s.Timers("order", "17")), 0)
			})
		})
	}
}

func TestApprovalSurvivesItsWorkerUntilTheDeadline(t *testing.T) {
	for delay, status := range map[time.Duration]string{72*time.Hour - time.Second: "approved", 72 * time.Hour: "declined"} {
		synctest.Test(t, func(t *testing.T) {
			s := newShop(t)
			equal(t, call[string](s, "refund/17/ask", 4000), "waiting")
			s.KillWorker()
			s.Advance(delay)
			equal(t, call[string](s, "refund/17/decide", true), status)
			equal(t, call[string](s, "refund/17/decide", false), status)
			equal(t, len(s.Timers("refund", "17")), 0)
		})
	}
}

func TestWishesArriveOnceAndInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		s.SetState("warehouse", "main", map[string]string{"items": "unreadable"})
		items := slices.Repeat([]string{"lamp", "rug", "lamp"}, 50)
		for i, item := range items {
			equal(t, call[int](s, "customer/ada/buy", item), i+1)
			s.Advance(0)
		}
		s.DeleteState("warehouse", "main")
		// The first wish has arrived, but the worker has died before the customer could remove it from the outbox.
		account, _, err := limpet.ReadState[Account](t.Context(), s.Client(), "customer", "ada")
		equal(t, err, nil)
		call[none](s, "warehouse/main/receive", account.Outbox[:1])
		s.Advance(2 * time.Second)
		equal(t, call[[]string](s, "warehouse/main/show", none{}), items)
		equal(t, len(s.Timers("customer", "ada")), 0)
	})
}

func TestWishesAreSentAgainIfTheOutcomeOfTheirCallIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		isFirst := true
		loseFirst := func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			if r, ok := request.(*compatv1.TriggerWorkflowRequest); ok && r.GetName() == "warehouse.receive" && isFirst {
				isFirst = false
				return &limpet.RunError{Code: limpet.CodeNotRecorded}
			}
			return invoke(ctx, method, request, reply, conn, opts...)
		}
		s := shop{limpettest.New(t, limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(loseFirst))), t}
		s.StartWorker(declareAll(s.Client()))
		call[int](s, "customer/ada/buy", "lamp")
		s.Advance(0) // a failed try would pause the timer
		equal(t, call[[]string](s, "warehouse/main/show", none{}), []string{"lamp"})
		equal(t, isFirst, false)
	})
}

func TestWishesOfADeletedAndReusedKeyArrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		for _, item := range []string{"lamp", "rug"} {
			equal(t, call[int](s, "customer/ada/buy", item), 1)
			s.Advance(0)
			s.DeleteState("customer", "ada")
		}
		equal(t, call[[]string](s, "warehouse/main/show", none{}), []string{"lamp", "rug"})
	})
}

func TestWishWaitsForItsReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		s.SetState("warehouse", "main", map[string]string{"items": "unreadable"})
		call[int](s, "customer/ada/buy", "lamp")
		s.Advance(time.Second)
		equal(t, s.Timers("customer", "ada")[0].Failures, 1)
		s.DeleteState("warehouse", "main")
		s.Advance(time.Second)
		equal(t, call[[]string](s, "warehouse/main/show", none{}), []string{"lamp"})
	})
}

func TestHistoryIsLongerThanAStateAndHasEachMessageOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		s.KillWorkerAfterStep("model")
		var want []Message
		for n := range 60 {
			text := fmt.Sprint(n, strings.Repeat("x", 9_990))
			want = append(want, Message{"user", text}, Message{"assistant", call[string](s, "assistant/ada/say", text)})
		}
		equal(t, call[[]Message](s, "assistant/ada/page", 0), want[:50])
		equal(t, call[[]Message](s, "assistant/ada/page", 50), want[50:100])
		equal(t, call[[]Message](s, "assistant/ada/page", 100), want[100:])
	})
}

func TestListHasOnlyTheThreadsOfItsUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		call[string](s, "thread/adam:1/say", "secret")
		var all []ListedThread
		for n := 10; n < 35; n++ {
			thread := ListedThread{fmt.Sprint("ada:", n), fmt.Sprint("topic ", n)}
			call[string](s, "thread/"+thread.Key+"/say", thread.Title)
			all = append(all, thread)
		}
		for after, want := range map[string][]ListedThread{"": all[:20], "ada:29": all[20:]} {
			got, err := ListThreads(t.Context(), s.Client(), "ada", after)
			equal(t, err, nil)
			equal(t, got, want)
		}
	})
}

func TestRenamedFieldKeepsItsValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		s.SetState("profile", "ada", map[string]string{"name": "Ada"})
		equal(t, call[string](s, "profile/ada/greet", none{}), "Hello, Ada")
		call[none](s, "profile/ada/rename", "")
		s.KillWorker()
		equal(t, call[string](s, "profile/ada/greet", none{}), "Hello, ")
	})
}

func TestDeletionRemovesAllKeysOfOneUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		call[int](s, "diary/adam:1/write", "secret")
		for n := range 101 {
			call[int](s, fmt.Sprint("diary/ada:", n, "/write"), "secret")
		}
		goneBy, err := DeleteUser(t.Context(), s.Client(), "ada")
		equal(t, err, nil)
		equal(t, time.Until(goneBy), 8*24*time.Hour)
		keys, err := s.Client().ListKeys(t.Context(), "diary", limpet.KeyRange{})
		equal(t, err, nil)
		equal(t, keys, []string{"adam:1"})
		_, err = DeleteUser(t.Context(), s.Client(), "adam:1")
		equal(t, err != nil, true)
	})
}

func TestSilentUserLeavesAtTheSecondSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		updates, err := s.Client().Watch(t.Context(), "lobby", "main", limpet.WatchOptions{})
		if err != nil {
			t.Fatal(err)
		}
		here := func(user string) []string {
			return call[[]string](s, "lobby/main/here", none{}, limpettest.AsUser(user))
		}
		here("ada")
		here("bob")
		for _, pause := range []time.Duration{20 * time.Second, 20 * time.Second, 19 * time.Second} {
			s.Advance(pause)
			equal(t, here("ada"), []string{"ada", "bob"})
		}
		s.KillWorker()
		s.Advance(time.Second)
		people, _, err := limpet.ReadState[People](t.Context(), s.Client(), "lobby", "main")
		equal(t, err, nil)
		equal(t, people.Present, []string{"ada"})
		s.Advance(30 * time.Second)
		equal(t, len(s.Timers("lobby", "main")), 0)
		var events []string
		for update, err := range updates {
			equal(t, err, nil)
			if events = append(events, update.JSON); len(events) == 4 {
				break
			}
		}
		equal(t, events, []string{`["ada"]`, `["ada","bob"]`, `["ada"]`, `[]`})
	})
}
