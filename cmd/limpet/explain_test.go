package main

import (
	"bytes"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
)

func TestExplainOmitsWorkersThatTheRunIsNotPinnedTo(t *testing.T) {
	rejected := func(name string, codes ...cause.Code) *limpetv1.WorkerVerdict {
		w := &limpetv1.WorkerVerdict{Name: name, Verdict: "rejected"}
		for _, code := range codes {
			w.Reasons = append(w.Reasons, &limpetv1.Objection{Code: code.Name(), Text: code.Name()})
		}
		return w
	}
	var out bytes.Buffer
	c := &client{io: stdio{nil, &out, &out}}
	c.showWorkerVerdicts(&limpetv1.Explanation{
		Workers: []*limpetv1.WorkerVerdict{
			rejected("stranger-1", cause.PinnedElsewhere),
			rejected("holder", cause.LeaseNotLive),
			rejected("stranger-2", cause.SlotsTaken, cause.PinnedElsewhere),
		},
		MoreWorkers: []*limpetv1.VerdictCount{
			{Code: cause.PinnedElsewhere.Name(), Count: 30},
			{Code: cause.SlotsTaken.Name(), Count: 4},
		},
	})
	got := out.String()
	if !strings.Contains(got, "workers   holder") || strings.Count(got, "\n") != 3 {
		t.Errorf("want an empty line, the pinned worker, and one line about all others:\n%s", got)
	}
}
