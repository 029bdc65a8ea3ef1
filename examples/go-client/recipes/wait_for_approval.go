package main

import (
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// Request is the state of a refund.
type Request struct {
	Status string `json:"status"`
	Cents  int    `json:"cents"`
}

// SetDefaults sets the state of a new key.
func (r *Request) SetDefaults() { r.Status = "new" }

// Refund waits up to three days for a decision.
type Refund struct {
	limpet.Stored[Request]

	decide *limpet.Method[bool, string]
}

// Ask stores the request, and returns its status.
func (r *Refund) Ask(ctx limpet.Context, cents int) (string, error) {
	if r.State.Status != "new" {
		return r.State.Status, nil
	}
	r.State = Request{Status: "waiting", Cents: cents}
	return r.State.Status, r.decide.SetTimer(ctx, "deadline", 72*time.Hour, false)
}

// Decide returns the status after a decision. The first decision counts.
func (r *Refund) Decide(ctx limpet.Context, approved bool) (string, error) {
	if r.State.Status != "waiting" {
		return r.State.Status, nil
	}
	r.State.Status = "declined"
	if approved {
		r.State.Status = "approved"
	}
	return r.State.Status, r.CancelTimer(ctx, "deadline")
}

func declareRefunds(client *limpet.Client) *limpet.Class[*Refund] {
	var decide *limpet.Method[bool, string]
	refunds := limpet.NewClass(client, "refund", func() *Refund { return &Refund{decide: decide} }, limpet.ClassOptions{})
	decide = limpet.NewMethod(refunds, "decide", (*Refund).Decide)
	limpet.NewMethod(refunds, "ask", (*Refund).Ask)
	return refunds
}
