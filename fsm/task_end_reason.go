package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// endReason is the reason why an attempt or a task run ends. Rules read only the cause. text and detail are for people:
// text comes from a worker or an operator, and detail is a code with values such as the name of a worker. Both are
// empty if the cause explains everything.
type endReason struct {
	cause  cause.End
	text   string
	detail *cause.Reason
}

// newEndReason returns an endReason with a cause. args are the values in the sentence that explains the cause to
// people.
func (m *Machine) newEndReason(c cause.End, args ...string) endReason {
	if len(args) == 0 && m.st.Has(feature.ReasonCodes) {
		return endReason{cause: c}
	}
	return m.newStoredEndReason(c, c.Because(args...))
}

// newEndReasonWithText returns an endReason with a text from a worker or an operator. The text may be empty.
func (m *Machine) newEndReasonWithText(c cause.End, text string) endReason {
	if text == "" {
		return m.newEndReason(c)
	}
	return endReason{cause: c, text: text}
}

// newEndReasonWithDetail returns an endReason with a cause, and with another reason that explains the cause. For
// example, a task run fails because a rate limit is invalid, and reason explains what is wrong with the limit.
func (m *Machine) newEndReasonWithDetail(c cause.End, reason cause.Reason, args ...string) endReason {
	return m.newStoredEndReason(c, c.Because(args...).From(reason))
}

// newStoredEndReason returns an endReason with the detailed reason why, in the form that the state stores. Since level
// 5, this form consists of codes. Below level 5, it is a sentence.
func (m *Machine) newStoredEndReason(c cause.End, why cause.Reason) endReason {
	if !m.st.Has(feature.ReasonCodes) {
		return endReason{cause: c, text: say.Stored(why)}
	}
	why = truncateReason(why)
	return endReason{cause: c, detail: &why}
}

// truncateReason returns a copy of a reason with shortened arguments, because each task run that ends for this reason
// stores a copy.
func truncateReason(r cause.Reason) cause.Reason {
	most, out := maxQuotedValue, cause.Reason{Code: r.Code}
	if r.Code == cause.Verbatim {
		most = maxTextBytes
	}
	for _, a := range r.Args {
		out.Args = append(out.Args, truncate(a, most))
	}
	for i := range r.Causes {
		out.Causes = append(out.Causes, truncateReason(r.Causes[i]))
	}
	return out
}

// lastEndReason returns the reason why the latest attempt of a task run ended.
func lastEndReason(t *state.TaskRun) endReason { return endReason{t.Cause, t.Error, t.Why} }

// event returns the entry for the history of a task run whose attempt at a worker has ended for this reason.
func (e endReason) event(kind taskevent.Kind, worker state.WorkerID) taskevent.Event {
	return taskevent.Event{Kind: kind, Cause: e.cause, Worker: string(worker), Text: e.text, Why: e.detail}
}

func (e endReason) reason() cause.Reason {
	switch {
	case e.text != "":
		return cause.Quote(e.text)
	case e.detail != nil:
		return *e.detail
	}
	return e.cause.Because()
}

// leaseEndReason is the reason why a lease is suspect or lost. Rules read only the cause. All other fields are for
// people.
type leaseEndReason struct {
	cause  cause.Lease
	text   string
	args   []string
	detail *cause.Reason
}

// reportedLeaseEndReason returns the reason that a command of the leader contains for a change of a lease. Since level
// 5, the reason consists of codes in the field why. Below level 5, it is the sentence in said.
func (m *Machine) reportedLeaseEndReason(c cause.Lease, said string, why *limpetv1.Why) leaseEndReason {
	if !m.st.Has(feature.ReasonCodes) {
		return leaseEndReason{cause: c, text: truncate(said, maxTextBytes)}
	}
	if why.GetCode() == "" {
		return leaseEndReason{cause: c}
	}
	r := truncateReason(reasonFromProto(why, maxReasonDepth))
	return leaseEndReason{cause: c, detail: &r}
}

// maxReasonDepth limits the length of a chain of reasons that explain each other in a command. For example, a lease is
// suspect because a stream ended, and the stream ended because its node stopped.
const maxReasonDepth = 4

// ReasonToProto converts a reason to its protobuf message.
func ReasonToProto(r cause.Reason) *limpetv1.Why {
	out := &limpetv1.Why{Code: string(r.Code), Args: r.Args}
	for _, of := range r.Causes {
		out.Of = append(out.Of, ReasonToProto(of))
	}
	return out
}

// ForLevel converts a command about leases to the form that the level of the cluster requires. Below level 5, the
// reason is a sentence instead of a code. ForLevel may change c.
func ForLevel(v state.View, c Command) Command {
	if v.Has(feature.ReasonCodes) {
		return c
	}
	words := func(why **limpetv1.Why) string {
		text := say.Stored(reasonFromProto(*why, maxReasonDepth))
		*why = nil
		return text
	}
	switch k := c.GetKind().(type) {
	case *limpetv1.Command_DetachSession:
		k.DetachSession.Reason = words(&k.DetachSession.Why)
	case *limpetv1.Command_SuspectSessions:
		k.SuspectSessions.Reason = words(&k.SuspectSessions.Why)
	case *limpetv1.Command_LoseLease:
		k.LoseLease.Reason = words(&k.LoseLease.Why)
	}
	return c
}

func reasonFromProto(w *limpetv1.Why, depth int) cause.Reason {
	out := cause.Because(cause.Code(w.GetCode()), w.GetArgs()...)
	for _, of := range w.GetOf() {
		if depth > 0 {
			out.Causes = append(out.Causes, reasonFromProto(of, depth-1))
		}
	}
	return out
}

// newLeaseEndReason returns a leaseEndReason with a cause. args are the values in the sentence that explains the cause
// to people.
func (m *Machine) newLeaseEndReason(c cause.Lease, args ...string) leaseEndReason {
	if !m.st.Has(feature.ReasonCodes) {
		return leaseEndReason{cause: c, text: say.Stored(c.Because(args...))}
	}
	return leaseEndReason{cause: c, args: args}
}

// newRegisteredAgainReason returns the leaseEndReason for a worker whose process has registered again. Its cause is the
// same as for the first registration. Only the sentence that clusters below level 5 store is different.
func (m *Machine) newRegisteredAgainReason() leaseEndReason {
	if !m.st.Has(feature.ReasonCodes) {
		return leaseEndReason{cause: cause.Registered, text: say.Stored(cause.Because(cause.RegisteredAgain))}
	}
	return leaseEndReason{cause: cause.Registered}
}

// storedLeaseReason returns the reason why a lease is suspect or lost.
func storedLeaseReason(l *state.Lease) cause.Reason {
	if why := l.Because(); why != nil {
		return *why
	}
	return l.Cause.Because()
}

// storeIn copies the reason into the fields of a lease.
func (e leaseEndReason) storeIn(l *state.Lease) {
	l.Cause, l.Reason, l.Args, l.Why = e.cause, e.text, e.args, e.detail
}
