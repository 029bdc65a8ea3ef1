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
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// nodeWithLongHistory is a node with a history of many runs. It counts how many of them are read.
type nodeWithLongHistory struct {
	clusterapi.Backend
	runs, size, runsRead int
}

const someTenant = state.TenantID("11111111-1111-4111-8111-111111111111")

func (*nodeWithLongHistory) View() state.View { return fsm.NewMachine().View() }

func (l *nodeWithLongHistory) PastRuns(visit func(*state.Archived) bool) error {
	for range l.runs {
		l.runsRead++
		if !visit(&state.Archived{Run: &state.Run{ID: state.RunID(uuid.NewString()), Tenant: someTenant, Status: state.Completed, Input: make([]byte, l.size)}}) {
			break
		}
	}
	return nil
}

// In an earlier build, a request for the first page read the whole history just to count the pages.
func TestRunPageReadsLittleHistory(t *testing.T) {
	for _, x := range []struct{ runs, size, offset, pages, read int }{
		{0, 0, 0, 1, 0},
		{10, 0, 0, 1, 10},
		{11, 0, 0, 2, 11},
		{400, 0, 0, 40, 400},
		{9_000, 0, 0, 51, 511},
		{9_000, 0, 8_000, 851, 8_511},
		{9_000, 1 << 20, 0, 2, 14},
		{9_000, 8 << 20, 20, 4, 31},
	} {
		t.Run(fmt.Sprint(x), func(t *testing.T) {
			l := &nodeWithLongHistory{runs: x.runs, size: x.size}
			s := &server{Config: Config{Backend: l}}
			r := httptest.NewRequestWithContext(context.Background(), http.MethodGet, fmt.Sprintf("/?limit=10&include_payloads=false&offset=%d", x.offset), nil)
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
