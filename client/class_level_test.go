package limpet_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestWorkerWithAClassRegistersNothingAtAnOldNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		w.answer = func(fakeCall, any) error { return status.Error(codes.Unimplemented, "unknown method") }
		worker, err := limpet.NewWorker(w.client, "w", declareNoOp(w.client, new(withoutHooks), limpet.ClassOptions{}, limpet.WithAtMostOnce()))
		wantNoError(t, err)
		wantText(t, fmt.Sprint(worker.Run(t.Context())), "level 11", "upgrade the nodes first")
		if w.takeCalls("RequireLevel"); len(w.calls) > 0 {
			t.Errorf("got the calls %v, want only the check", w.calls)
		}
	})
}

func TestWorkerWaitsForTheLevelAtItsStartAndAfterARestore(t *testing.T) {
	const lowLevel, rise = "the cluster's level is 9", 10 * time.Second
	testkit.Within(t, 3*rise, func(t *testing.T) {
		s := newCounterService(t)
		w := newFakeCluster(t, limpet.WithLogger(slog.New(slog.NewTextHandler(s, nil))))
		risesAt := time.Now().Add(rise)
		w.answer = func(c fakeCall, _ any) error {
			switch isLow := c.at.Before(risesAt); {
			case c.method == "RequireLevel" && isLow:
				return status.Error(codes.FailedPrecondition, lowLevel)
			case isLow && (c.method == "PutClassWorkflow" || c.method == "Register"):
				t.Errorf("got %s before the level has risen", c.method)
			}
			return nil
		}
		stream, stop := w.startWorker(t, declareNoOp(w.client, new(withoutHooks), limpet.ClassOptions{}))
		stream.send() // waits until the worker is idle
		risesAt = time.Now().Add(rise)
		stream.send(status.Error(codes.NotFound, "unknown worker"))
		<-w.streams
		wantNoError(t, stop())
		if got := len(w.takeCalls("Register")); got != 2 || strings.Count(s.log.String(), lowLevel) != 2 {
			t.Errorf("got %d registrations and the log %s, want two of them and two warnings", got, &s.log)
		}
	})
}

func TestTextWithoutItsAttemptNamesTheNeededLevel(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		call := newCounterService(t).start(limpet.NewCaller[amount, int](w.client, "counter", "add"), "a")
		go func() {
			(<-w.streams).replies <- &compat.WorkflowEvent{EventType: compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM, EventPayload: "a"}
		}()
		_, err := streamText(t.Context(), call)
		wantText(t, fmt.Sprint(err), "level 11", "upgrade the nodes first")
	})
}

func TestRealServicesAnswerTheCheckOfTheLevel(t *testing.T) {
	for level, mayRegister := range map[int32]bool{10: false, 11: true} {
		testkit.Within(t, time.Minute, func(t *testing.T) {
			cluster, s := transporttest.New(t, transporttest.Config{Level: level}), newCounterService(t)
			dial := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return cluster.Nodes[0].Connect(ctx) })
			client, err := limpet.New(limpet.WithToken(cluster.Token), limpet.WithEndpoints("node:0"), limpet.WithDialOptions(dial),
				limpet.WithLogger(slog.New(slog.NewTextHandler(s, nil))))
			wantNoError(t, err)
			defer func() { _ = client.Close() }()
			worker, err := limpet.NewWorker(client, "w", declareNoOp(client, new(withoutHooks), limpet.ClassOptions{}), limpet.WithoutGossip(), limpet.WithDrainTimeout(0))
			wantNoError(t, err)
			time.AfterFunc(5*time.Second, worker.Stop)
			wantNoError(t, worker.Run(t.Context()))
			if (worker.ID() != "") != mayRegister {
				t.Errorf("level %d: the worker has the ID %q", level, worker.ID())
			}
			if !mayRegister {
				s.wantLog("level 11", "upgrade the nodes first", `cluster level \"10\"`)
			}
		})
	}
}
