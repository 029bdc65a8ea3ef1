package rest_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// archiveRuns moves the finished runs from the state to the history.
func (h *clusterWithRuns) archiveRuns() {
	h.tb.Helper()
	h.cluster.Propose(h.tb, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
		Settings: &limpetv1.Settings{RetentionAge: int64(time.Second)},
	}}})
	h.cluster.Advance(2 * time.Minute)
	if _, ok := h.cluster.View().Run(h.completedOrder); ok {
		h.tb.Fatal("the state has not forgotten a finished run")
	}
}

func TestArchivedRunLooksUnchanged(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		paths := []string{
			"/api/v1/stable/workflow-runs/" + string(h.completedOrder), "/api/v1/stable/workflow-runs/" + string(h.failedRun),
			"/api/v1/stable/workflow-runs/" + string(h.completedOrder) + "/status",
			"/api/v1/stable/tasks/" + h.taskRunID(h.completedOrder, "ship"),
		}
		read := func() (out []string) {
			for _, path := range paths {
				var got any
				h.get(path, &got)
				out = append(out, fmt.Sprint(got))
			}
			return out
		}
		before := read()
		h.archiveRuns()
		if after := read(); !slices.Equal(before, after) {
			t.Errorf("the answers were\n%s\nand after the runs moved to the history they are\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
		}
	})
}

func TestArchivedRunsAreListedLast(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		list := func(query string) string {
			var got struct {
				Rows []sdkTask
			}
			h.get(h.tenantPath("workflow-runs?since="+h.timeAfter(0)+query), &got)
			var ids []string
			for _, row := range got.Rows {
				ids = append(ids, row.WorkflowRunExternalID)
			}
			return h.runNames(ids)
		}
		queries := []string{"", "&statuses=FAILED", "&limit=2&offset=3", "&only_tasks=true&statuses=COMPLETED", "&worker_id=" + string(h.idleWorker)}
		var before []string
		for _, q := range queries {
			before = append(before, list(q))
		}
		h.archiveRuns()
		for i, q := range queries {
			if after := list(q); after != before[i] {
				t.Errorf("the list %q was %q, and is %q after runs moved to the history", q, before[i], after)
			}
		}
	})
}

func TestArchivedRunIsReplayedUnderItsID(t *testing.T) {
	for name, selection := range map[string]string{"by ID": `{"externalIds":["RUN"]}`, "by filter": `{"filter":{"statuses":["FAILED"]}}`} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				h := newClusterWithRuns(t)
				h.archiveRuns()
				body := strings.Replace(selection, "RUN", string(h.failedRun), 1)
				var got struct{ IDs []string }
				if h.post("tasks/cancel", body, &got); len(got.IDs) != 0 {
					t.Errorf("the cancellation of a run in the history ended %v, want no runs", got.IDs)
				}
				h.post("tasks/replay", body, &got)
				if r, ok := h.cluster.View().Run(h.failedRun); !ok || r.Status.Final() || !slices.Contains(got.IDs, string(r.Tasks[0])) {
					t.Errorf("the run is %+v after the replay of %v, want it unfinished", r, got.IDs)
				}
			})
		})
	}
}

func TestRetryOverHTTP(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		h.archiveRuns()
		type answer struct {
			Runs    []string
			Skipped []struct{ Code, ExampleRun string }
		}
		retry := func(body string) (got answer) {
			h.post("tasks/retry", body, &got)
			return got
		}
		for _, body := range []string{`{"filter":{},"preview":true}`, `{"filter":{}}`} {
			if got := retry(body); !slices.Equal(got.Runs, []string{string(h.failedRun)}) {
				t.Errorf("%s has the answer %+v, want the failed run", body, got)
			}
		}
		got := retry(fmt.Sprintf(`{"externalIds":[%q,%q]}`, h.failedRun, h.completedOrder))
		if len(got.Runs) != 0 || len(got.Skipped) != 2 || got.Skipped[0].Code != "RUN_NOT_ENDED" || got.Skipped[1].Code != "RUN_NOT_FAILED" {
			t.Errorf("the second retry has the answer %+v, want both runs left out", got)
		}
		wantError(t, h.do(http.MethodPost, h.tenantPath("tasks/replay"), `{"externalIds":["`+string(h.failedRun)+`"],"preview":true}`), invalid("preview"))
		unknown := `{"externalIds":["00000000-0000-7000-8000-00000000dead"],"preview":true}`
		wantError(t, h.do(http.MethodPost, h.tenantPath("tasks/retry"), unknown), notFound("external_ids[0]"))
		for field, body := range map[string]string{
			"filter.statuses": `{"filter":{"statuses":["COMPLETED"]}}`, "ifStateGone": `{"filter":{},"ifStateGone":"ask"}`, "body": `{"filter":{},"previw":true}`, "externalIds": `{}`,
		} {
			wantError(t, h.do(http.MethodPost, h.tenantPath("tasks/retry"), body), invalid(field))
		}
	})
}
