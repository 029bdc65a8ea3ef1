package rest

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/transport/call"
)

// nodeWithLongHistory is a node with a history of many runs. It counts how many of them are read.
type nodeWithLongHistory struct {
	clusterapi.Backend
	runs, size, runsRead int
}

const someTenant = state.TenantID("11111111-1111-4111-8111-111111111111")

func (*nodeWithLongHistory) View() state.View { return fsm.NewMachine().View() }

func (*nodeWithLongHistory) IsHistoryComplete() bool { return true }

func (l *nodeWithLongHistory) PastRows(_ state.RunEnd, _ runindex.TagFilter, visit runindex.Visitor) error {
	for range l.runs {
		r := &state.Run{ID: state.RunID(uuid.NewString()), Tenant: someTenant, Status: state.Completed, Key: "k"}
		if !visit(new(runindex.RowOf(r, nil)), func() (*state.Archived, error) {
			l.runsRead++
			r.Input = make([]byte, l.size)
			return &state.Archived{Run: r}, nil
		}) {
			break
		}
	}
	return nil
}

// In an earlier build, a request for the first page read the whole history just to count the pages.
func TestRunPageReadsLittleHistory(t *testing.T) {
	const byKey = "k" // only the record has the key
	for _, x := range []struct {
		key                             string
		runs, size, offset, pages, read int
	}{
		{"", 0, 0, 0, 1, 0},
		{"", 11, 0, 0, 2, 10},
		{"", 9_000, 8 << 20, 8_000, 900, 10},
		{"", 50_000, 0, 0, 1002, 10},
		{byKey, 10, 0, 0, 1, 10},
		{byKey, 11, 0, 0, 2, 11},
		{byKey, 400, 0, 0, 40, 400},
		{byKey, 9_000, 0, 0, 51, 511},
		{byKey, 9_000, 0, 8_000, 851, 8_511},
		{byKey, 9_000, 1 << 20, 0, 2, 14},
		{byKey, 9_000, 8 << 20, 20, 4, 31},
	} {
		t.Run(fmt.Sprint(x), func(t *testing.T) {
			l := &nodeWithLongHistory{runs: x.runs, size: x.size}
			s := &server{Config: Config{Backend: l}, calls: &call.Cluster{Backend: l}}
			r := httptest.NewRequestWithContext(context.Background(), http.MethodGet, fmt.Sprintf("/?limit=10&include_payloads=false&offset=%d&idempotency_keys=%s", x.offset, x.key), nil)
			got, err := s.listRuns(r, someTenant)
			if err != nil {
				t.Fatal(err)
			}
			list, _ := got.(runList)
			text, _ := json.Marshal(list.Pagination)
			if want := min(10, max(0, x.runs-x.offset)); len(list.Rows) != want || list.Pagination.Pages != x.pages || l.runsRead != x.read {
				t.Errorf("got %d rows and %s after reading %d runs; want %d rows and %d pages after %d runs", len(list.Rows), text, l.runsRead, want, x.pages, x.read)
			}
		})
	}
}

func TestRunPageCountsALimitedNumberOfRowsInTheState(t *testing.T) {
	s := newServerWithRuns(t, lookaheadRows+500, nil)
	for offset, wantPages := range map[int]int{0: lookaheadRows/100 + 2, 400: lookaheadRows/100 + 5, 1000: lookaheadRows/100 + 5} {
		got, err := s.listRuns(httptest.NewRequestWithContext(t.Context(), http.MethodGet, fmt.Sprintf("/?limit=100&offset=%d", offset), nil), testTenant)
		if list, _ := got.(runList); err != nil || len(list.Rows) != 100 || list.Pagination.Pages != wantPages {
			t.Errorf("offset %d: got %d rows, %+v, %v; want 100 rows and %d pages", offset, len(list.Rows), list.Pagination, err, wantPages)
		}
	}
}
