package main

import (
	"fmt"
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
	if cents < 1 || cents > 1_000_000 {
		return "", &limpet.AppError{Code: "bad_amount", Message: "The amount must be from 1 to 1,000,000 cents."}
	}
	if r.State.Status == "new" {
		r.State = Request{Status: "waiting", Cents: cents}
		return r.State.Status, r.decide.SetTimer(ctx, "deadline", 72*time.Hour, false)
	}
	if cents != r.State.Cents {
		return "", &limpet.AppError{Code: "other_amount", Message: fmt.Sprintf("The request is for %d cents.", r.State.Cents)}
	}
	return r.State.Status, nil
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
