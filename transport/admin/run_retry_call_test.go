package admin_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// retryCalls returns the runs that start again, and the codes of those that are left out.
func (c *servedClass) retryCalls(r *limpetv1.RetryRunsRequest) (runs, codes []string) {
	c.t.Helper()
	res, err := c.admin.RetryRuns(c.ctx, r)
	must(c.t)(res, err)
	for _, note := range res.GetSkipped() {
		codes = append(codes, note.GetCode())
	}
	return res.GetRuns(), codes
}

// sayOther calls the key a with another input than say.
func (c *servedClass) sayOther() {
	c.client.Trigger(c.t, &compatv1.TriggerWorkflowRequest{Name: "chat.say", Input: `{"key":"a","input":1}`})
}

func TestRetryOfACallNeedsForceAfterALaterOne(t *testing.T) {
	const archive = 11 * time.Minute
	// The steps follow a completed and a failed call of the key a.
	for name, c := range map[string]struct {
		steps      []string
		isOutdated bool
	}{
		"no later call":                    {},
		"no later call, in the history":    {steps: []string{"archive"}},
		"a completed call":                 {steps: []string{"a", "complete"}, isOutdated: true},
		"only the failed call is history":  {steps: []string{"archive", "a", "complete"}, isOutdated: true},
		"both are history":                 {steps: []string{"a", "complete", "b", "complete", "archive"}, isOutdated: true},
		"an unfinished call":               {steps: []string{"a"}, isOutdated: true},
		"a failed repetition":              {steps: []string{"a", "fail", "archive"}, isOutdated: true},
		"a failed call with another input": {steps: []string{"other", "fail", "archive"}},
		"a call of another key":            {steps: []string{"b", "complete", "archive"}},
		"a deletion":                       {steps: []string{"delete"}, isOutdated: true},
	} {
		for _, allTasks := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, replay %t", name, allTasks), func(t *testing.T) {
				testkit.AtOnce(t, func(t *testing.T) {
					class := newServedClass(t)
					w := class.addWorker("one", 0, 5, &limpetv1.WorkerClass{})
					class.say("a", "a")
					class.end(w, "", "")
					failed := class.end(w, "", "declined")
					for _, step := range c.steps {
						switch step {
						case "archive":
							class.cluster.Advance(archive)
						case "complete":
							class.end(w, "", "")
						case "fail":
							class.end(w, "", "declined")
						case "other":
							class.sayOther()
						case "delete":
							must(t)(class.admin.DeleteStoredKeys(class.ctx, &limpetv1.DeleteStoredKeysRequest{Space: "chat", Keys: []string{"a"}}))
						default:
							class.say(step)
						}
					}
					request := &limpetv1.RetryRunsRequest{Ids: []string{failed}, AllTasks: allTasks}
					runs, codes := class.retryCalls(request)
					if request.Force = true; c.isOutdated {
						if len(runs) > 0 || !slices.Equal(codes, []string{"CALL_OUTDATED"}) {
							t.Fatalf("got the runs %q and the codes %q, want a refusal", runs, codes)
						}
						runs, codes = class.retryCalls(request)
					}
					if !slices.Equal(runs, []string{failed}) {
						t.Errorf("got the runs %q and the codes %q, want the failed call", runs, codes)
					}
				})
			})
		}
	}
}

func TestCallsOfOneRetryDontOutdateEachOther(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("one", 0, 5, &limpetv1.WorkerClass{})
		c.say("a")
		c.sayOther()
		first, second := c.end(w, "", "down"), c.end(w, "", "down")
		request := &limpetv1.RetryRunsRequest{Ids: []string{second, first}, Rate: 1}
		res, err := c.admin.RetryRuns(c.ctx, request)
		must(t)(res, err)
		for _, advance := range []func(){func() { c.cluster.Advance(time.Second) }, func() { c.end(w, "", "") }} {
			advance()
			if runs, _ := c.retryCalls(&limpetv1.RetryRunsRequest{Ids: []string{first}, Preview: true}); len(runs) > 0 {
				t.Errorf("another retry would start %q after the later call", runs)
			}
		}
		request.Cursor = res.GetNext()
		if runs, codes := c.retryCalls(request); !slices.Equal(runs, []string{first}) {
			t.Errorf("got the runs %q and the codes %q, want the first call", runs, codes)
		}
	})
}
