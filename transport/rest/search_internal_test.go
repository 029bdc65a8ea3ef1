package rest

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/transport/runfilter"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// In an earlier build, thirty runs with 4 MB of metadata each kept a node busy for 15 s whenever somebody counted runs
// by metadata.
func TestCountLimitsMetadataSearch(t *testing.T) {
	const runs, size = 33, 4 << 20 // more than a search reads
	count := func(text string) (any, error) {
		s := newServerWithRuns(t, runs, &limpetv1.RunSpec{Metadata: []byte(`{"a":"` + text + strings.Repeat("x", size) + `"}`)})
		return s.countRuns(httptest.NewRequestWithContext(t.Context(), "GET", "/?additional_metadata=z:1&additional_metadata=y:1", nil), testTenant)
	}
	if got, err := count(""); err != nil || got != (runCount{}) {
		t.Errorf("got %v, %v for metadata without the key, want 0", got, err)
	}
	if got, err := count(`\n`); !transporttest.Invalid("metadata").Matches(err) { // an escape may hide the key
		t.Errorf("got %v, %v for more metadata than a search reads, want an error", got, err)
	}
}

// nodeWithEndlessHistory is a node with an infinite history. Its caller disconnects after the third run.
type nodeWithEndlessHistory struct {
	clusterapi.Backend
	disconnect func()
	runsRead   int
}

func (e *nodeWithEndlessHistory) PastRows(_ state.RunEnd, _ runindex.TagFilter, visit runindex.Visitor) error {
	for transporttest.VisitRow(&state.Archived{Run: &state.Run{ID: "x", Tenant: testTenant, Status: state.Completed}}, visit) {
		if e.runsRead++; e.runsRead == 3 {
			e.disconnect()
		}
	}
	return nil
}

// In an earlier build, lists were read to their end although the caller had disconnected.
func TestCallStopsWhenClientDisconnects(t *testing.T) {
	s := newServerWithRuns(t, 3, &limpetv1.RunSpec{})
	node := s.Backend
	for name, call := range map[string]handler{"runs": s.listRuns, "count": s.countRuns} {
		ctx, hangUp := context.WithCancel(t.Context())
		history := &nodeWithEndlessHistory{Backend: node, disconnect: hangUp}
		s.calls.Backend = history
		if _, err := call(httptest.NewRequestWithContext(ctx, "GET", "/", nil), testTenant); !errors.Is(err, context.Canceled) || history.runsRead != 3 {
			t.Errorf("%s: %v after %d runs of the history, want an end after 3", name, err, history.runsRead)
		}
	}
	s.calls.Backend = node
	gone, hangUp := context.WithCancel(t.Context())
	hangUp()
	for name, call := range map[string]handler{
		"runs": s.listRuns, "count": s.countRuns, "ids": s.listRunIDs, "metrics": s.getTaskMetrics, "events": s.listStoredEvents, "older events": s.listEventsV0,
		"crons": s.listCrons, "scheduled": s.listOneTimeSchedules,
	} {
		if _, err := call(httptest.NewRequestWithContext(gone, "GET", "/", nil), testTenant); !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", name, err)
		}
	}
	f := runfilter.New(testTenant)
	for range f.Runs(gone, s.Backend.View()) {
		t.Error("a run was read after the caller had disconnected")
	}
}

// If a count did not include the whole history, its answer must say so.
func TestCountReportsIncompleteSearch(t *testing.T) {
	s := newServerWithRuns(t, 3, &limpetv1.RunSpec{})
	s.calls.Backend = &nodeWithEndlessHistory{Backend: s.Backend, runsRead: 3}
	got, err := s.countRuns(httptest.NewRequestWithContext(t.Context(), "GET", "/?idempotency_keys=k", nil), testTenant)
	if err != nil || got != (runCount{More: true}) {
		t.Errorf("got %v, %v, want no runs and perhaps more", got, err)
	}
}
