package rpc_test

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestWorkerFindsTheAttemptsThatItNoLongerHolds(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, worker := newLiveFixture(t)
		running, ended := f.begin("a"), f.begin("b")
		f.worker.Completed(t, ended, "{}")
		f.call("peek", "a")
		requeued := f.worker.Next(t)
		f.cluster.Advance(f.cluster.View().Settings().DeliveryTimeout)
		held := []*limpetv1.RunningAttempt{{TaskRunId: running.GetTaskRunExternalId()}, {TaskRunId: requeued.GetTaskRunExternalId(), Attempt: 1}}
		stale := []*limpetv1.RunningAttempt{{TaskRunId: ended.GetTaskRunExternalId()}, {TaskRunId: requeued.GetTaskRunExternalId()}, {TaskRunId: string(worker)}}
		check := func(worker string, want []*limpetv1.RunningAttempt) {
			t.Helper()
			res, err := f.member.FindStaleAttempts(asProcess(t.Context()), &limpetv1.FindStaleAttemptsRequest{WorkerId: worker, Attempts: slices.Concat(held, stale)})
			if !slices.EqualFunc(res.GetAttempts(), want, func(a, b *limpetv1.RunningAttempt) bool { return a.String() == b.String() }) {
				t.Errorf("got %v and the error %v, want %v", res, err, want)
			}
		}
		check(string(worker), stale)
		other, _ := f.registerWithClasses(nil)
		check(string(other), slices.Concat(held, stale))
	})
}

func TestLaterAttemptThatMakesAnotherCallGetsAWarning(t *testing.T) {
	for name, c := range map[string]struct {
		position                   int32
		childKey, argument         string
		hasFailed, isNoted, isSame bool
	}{
		"the same call":                {childKey: "first", isSame: true},
		"another order of members":     {childKey: "second", argument: `{"b":2,"a":1}`, isSame: true},
		"another argument":             {childKey: "second", argument: `{"b":1,"a":2}`, isNoted: true},
		"another call":                 {childKey: "second", isNoted: true},
		"a further call":               {childKey: "second", position: 1},
		"a failed call again":          {childKey: "first", hasFailed: true, isSame: true},
		"another call after a failure": {childKey: "second", hasFailed: true, isNoted: true},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f, _ := newLiveFixture(t)
				f.call("peek", "a")
				parent := f.worker.Next(t).GetTaskRunExternalId()
				call := func(position int32, childKey, argument string) string {
					request := triggerRequest("chat.say", `{"key":"b","input":`+cmp.Or(argument, `{"a":1,"b":2}`)+`}`)
					request.ParentTaskRunExternalId, request.ChildIndex, request.ChildKey = &parent, &position, &childKey
					return string(f.client.Trigger(t, request))
				}
				first := call(0, "first", "")
				if c.hasFailed {
					f.worker.Failed(t, f.worker.Next(t), "declined")
				} else {
					f.worker.Completed(t, f.worker.Next(t), "{}")
				}
				f.cluster.Advance(f.cluster.View().Settings().DeliveryTimeout) // the parent starts again
				second := call(c.position, c.childKey, c.argument)
				lines := slices.Collect(f.cluster.View().Logs(state.TaskRunID(parent)))
				if (len(lines) > 0) != c.isNoted || (first == second) != c.isSame {
					t.Fatalf("got the runs %s and %s, and the log has the lines %v", first, second, lines)
				}
				for _, line := range lines {
					if !strings.Contains(line.Message, first) || !strings.Contains(line.Message, second) {
						t.Errorf("the line %q doesn't name both runs", line.Message)
					}
				}
			})
		})
	}
}
