package member

import (
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

func TestRejectedTokenIsLoggedOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		set := newNodes(t, func(string) (*limpetv1.GetNodesResponse, error) {
			return nil, status.Error(codes.Unauthenticated, "unknown key")
		}, "a:1")
		defer set.Close()
		var log strings.Builder
		m := &Member{cfg: Config{Nodes: set, Logger: slog.New(slog.NewTextHandler(&log, nil))}}
		for range 3 {
			if m.refresh(t.Context()) {
				t.Error("refresh returned true for a rejected token")
			}
		}
		if got := strings.Count(log.String(), "level=WARN"); got != 1 {
			t.Errorf("got %d warnings, want 1: %s", got, log.String())
		}
	})
}

// newNodes returns simulated nodes, which run in the test process. The function answer returns
// their response to a request for the list of nodes.
func newNodes(t *testing.T, answer func(node string) (*limpetv1.GetNodesResponse, error), addrs ...string) *nodes.Set {
	t.Helper()
	return nodetest.AnsweringNodes(t, func(node string, _, reply any) error {
		got, err := answer(node)
		proto.Merge(reply.(proto.Message), got) //nolint:forcetypeassert // all gRPC responses are protobuf messages
		return err
	}, addrs...)
}

// A token can be deleted while the process runs. The log must then mention the rejection, even if
// the log already contains a rejection from before the token worked.
func TestTokenIsLoggedAgainAfterItWorked(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var rejection error
		set := newNodes(t, func(string) (*limpetv1.GetNodesResponse, error) { return nil, rejection }, "a:1")
		defer set.Close()
		var log strings.Builder
		m := &Member{cfg: Config{Nodes: set, Logger: slog.New(slog.NewTextHandler(&log, nil))}}
		for _, rejection = range []error{status.Error(codes.Unauthenticated, "no"), nil, status.Error(codes.Unauthenticated, "no"), status.Error(codes.Unauthenticated, "no")} {
			m.refresh(t.Context())
		}
		if got := strings.Count(log.String(), "level=WARN"); got != 2 {
			t.Errorf("got %d warnings, want 2: %s", got, log.String())
		}
	})
}

// A worker that only got the address of one node must still work when this node has gone.
func TestListOfNodesIsKeptUpToDate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		began := time.Now()
		set := newNodes(t, func(node string) (*limpetv1.GetNodesResponse, error) {
			calls.Add(1)
			switch {
			case time.Since(began) == 0:
				return &limpetv1.GetNodesResponse{Nodes: []*limpetv1.MemberNode{{Name: "b", Grpc: "b:1"}, {Name: "new"}, {Name: "a", Grpc: "a:1"}}}, nil
			case node == "a:1":
				return nil, status.Error(codes.Unavailable, "it is gone")
			}
			return &limpetv1.GetNodesResponse{Nodes: []*limpetv1.MemberNode{{Name: "b", Grpc: "b:1"}, {Name: "c", Grpc: "c:1"}}}, nil
		}, "a:1")
		defer set.Close()
		m, err := Start(t.Context(), Config{Nodes: set, Disabled: true})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		synctest.Wait()
		if got := set.Addrs(); !slices.Equal(got, []string{"a:1", "b:1"}) || len(m.Nodes()) != 3 || m.Name() != "" {
			t.Errorf("got nodes %v after the start, want a:1 and b:1", got)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if got := set.Addrs(); !slices.Equal(got, []string{"a:1", "b:1", "c:1"}) || len(m.Nodes()) != 2 {
			t.Errorf("got nodes %v after a minute, want a:1, b:1 and c:1", got)
		}
		if n := calls.Load(); n > 6 {
			t.Errorf("got %d requests within a minute, want at most 6", n)
		}
	})
}

// Servers of other projects do not support the Member service. The client must not call it often there.
func TestServerWithoutGossipIsNotAskedOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, calls := time.Now(), 0
		set := newNodes(t, func(string) (*limpetv1.GetNodesResponse, error) {
			calls++
			return nil, status.Error(codes.Unimplemented, "unknown service")
		}, "a:1")
		defer set.Close()
		m, err := Start(t.Context(), Config{Nodes: set})
		if err != nil || time.Since(began) > 0 {
			t.Fatalf("Start took %v, error %v; want no wait and no error", time.Since(began), err)
		}
		defer m.Close()
		time.Sleep(time.Minute)
		synctest.Wait()
		if calls > 5 {
			t.Errorf("got %d requests within a minute, want at most 5", calls)
		}
	})
}

func TestListIsRequestedSoonAfterEachFailureAndRarelyOtherwise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const s = time.Second
		began, times := time.Now(), []time.Duration(nil)
		set := newNodes(t, func(string) (*limpetv1.GetNodesResponse, error) {
			if times = append(times, time.Since(began)); slices.Contains([]int{3, 4, 6}, len(times)) {
				return nil, nodetest.UnavailableError()
			}
			return &limpetv1.GetNodesResponse{}, nil
		}, "a:1")
		defer set.Close()
		m, err := Start(t.Context(), Config{Nodes: set, Disabled: true})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(70 * s)
		m.Close()
		if want := []time.Duration{0, 0, 20 * s, 21 * s, 22 * s, 42 * s, 43 * s, 63 * s}; !slices.Equal(times, want) {
			t.Errorf("got requests at %v, want %v", times, want)
		}
	})
}
