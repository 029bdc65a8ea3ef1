package sim

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

const (
	// messageKey is the key of the events that durable tasks read in a loop. Each of them has a different payload.
	messageKey = "message"
	// messageWindow is the lookback window of the loop. It is shorter than most iterations.
	messageWindow = 300 * time.Millisecond
)

// pushMessages pushes up to three messages in one command.
func (c *clients) pushMessages(host string) {
	w, push := c.world, &limpetv1.PushEvents{TenantId: tenant}
	for range 1 + w.randomIndex(3) {
		id := w.uuid()
		push.Events = append(push.Events, &limpetv1.Event{
			Id: id, Key: messageKey, Scope: eventScope, Wall: time.Now().UnixNano(), Payload: fmt.Appendf(nil, `{"n":%d,"id":%q}`, w.randomIndex(4), id),
		})
	}
	c.mu.Lock()
	c.events = append(c.events, push.GetEvents()[0].GetId())
	c.mu.Unlock()
	c.propose(w.ctx, host, history.Event{Op: history.OpEvent, Detail: push.GetEvents()[0].GetId(), Task: messageKey}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: push}}
	})
}

// runMessageLoop is the function of a durable task that sleeps and waits for a message in turn.
func (b *execution) runMessageLoop(c stepClient, code *rand.Rand) stepOutcome {
	for i := range 6 {
		d := time.Duration(400+code.IntN(1000)) * time.Millisecond
		all := []*limpetv1.StepCondition{{Key: "sleep", Group: "g", Sleep: int64(d), SleepText: d.String()}}
		if i%3 != 0 {
			all = append(all, &limpetv1.StepCondition{
				Key: messageKey, Group: "g", EventKey: messageKey, EventScope: eventScope, Since: time.Now().Add(-messageWindow).UnixNano(),
				Expression: []string{"", stepExpression}[code.IntN(2)],
			})
		}
		at, _, outcome := c.send(&limpetv1.Command{Kind: &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{Conditions: all}}})
		if outcome != stepDone {
			return outcome
		}
		b.recordStep(history.StepAnswered, at, "")
		if outcome := c.await([]position{at}); outcome != stepDone {
			return outcome
		}
	}
	return stepDone
}

// earlierWaits summarizes the waits of a task for one key and scope, up to a given step.
type earlierWaits struct {
	since       int64     // start of the earliest window
	first       state.Seq // start of the first wait
	received    [][]byte  // payloads that the waits before the step have received
	hasOldRules bool      // a wait began below level 7
}

// summarizeWaits summarizes the wait x and the waits before it that have the key and the scope of its condition c.
func summarizeWaits(v state.View, x *state.DurableStep, c *state.StepCond) earlierWaits {
	out, l := earlierWaits{since: c.Since, first: x.Seq, hasOldRules: !c.ReadsMailbox()}, *v.MustDurableLog(x.Task)
	l.Branch = x.Branch
	for old := range v.DurableSteps(x.Task) {
		for i := range old.Conds {
			if o := &old.Conds[i]; old.Node < x.Node && l.Contains(old) && o.EventKey == c.EventKey && o.Scope == c.Scope && o.Since != 0 {
				out.since, out.first = min(out.since, o.Since), min(out.first, old.Seq)
				out.received, out.hasOldRules = append(out.received, o.Data), out.hasOldRules || !o.ReadsMailbox()
			}
		}
	}
	return out
}

// accepts reports whether an event may meet a condition. Events that the task has already received are not excluded.
func (w earlierWaits) accepts(e *state.Event, c *state.StepCond) bool {
	var input struct{ N int }
	_ = json.Unmarshal(e.Payload, &input) // without a number, the event doesn't satisfy stepExpression
	isInScope := e.Key == c.EventKey && (c.Scope == "" || c.Scope == e.Scope)
	meetsExpression := c.Expression == "" || input.N > 1
	isInLookback := c.Since != 0 && e.Wall >= w.since
	return isInScope && meetsExpression && (e.Seq >= w.first || isInLookback)
}

func (w earlierWaits) hasReceived(payload []byte) bool {
	return slices.ContainsFunc(w.received, func(p []byte) bool { return bytes.Equal(p, payload) })
}

// findMessageFault returns how a wait of a message loop breaks the rule "each event once, the oldest first, and none
// lost", or "".
func findMessageFault(v state.View, t *state.TaskRun, x *state.DurableStep) string {
	i := slices.IndexFunc(x.Conds, func(c state.StepCond) bool { return c.EventKey == messageKey })
	if i < 0 || !v.MustDurableLog(t.ID).Contains(x) {
		return ""
	}
	c := &x.Conds[i]
	waits := summarizeWaits(v, x, c)
	// A cancelled task skips events.
	mayHaveSkipped := t.Status == state.Cancelled ||
		slices.ContainsFunc(t.Events(), func(e taskevent.Event) bool { return e.Kind == taskevent.Cancelled || e.Kind == taskevent.Omitted })
	var oldest []byte
	for e := range v.NewestEvents(t.Tenant) {
		if waits.accepts(e, c) && !waits.hasReceived(e.Payload) {
			oldest = e.Payload
		}
	}
	switch isMet := c.State == state.CondMet; {
	case waits.hasOldRules:
	case isMet && waits.hasReceived(c.Data):
		return fmt.Sprintf("has received the event %s again", c.Data)
	case mayHaveSkipped:
	case isMet && !bytes.Equal(oldest, c.Data):
		return fmt.Sprintf("has received the event %s instead of %s", c.Data, oldest)
	case x.State == state.StepOpen && oldest != nil && v.Counts().Cases == 0:
		return fmt.Sprintf("has not received the event %s", oldest)
	}
	return ""
}
