// Package class serves classes on a node, for the packages rpc, rest and admin. fsm/state/class.go defines what a class is, and
// the files fsm/class_*.go have the rules.
//
// Eight files follow the life of a call:
//
//	register.go    a worker registers its classes, and their methods as workflows
//	method.go      a caller names a method, and its key and argument become the input of a run
//	start.go       [Start] starts the run, or finds the run of a repeated call
//	attempt.go     the worker loads the key's state, renews its fence, reports the calls that it waits for, and finds stale attempts
//	step.go        the worker stores the steps of the method, and a later attempt loads them
//	earlier_attempts.go  a later attempt loads the keys of earlier calls, and reports the steps that it has left unused
//	commit.go      the worker ends the call with its result and its changes
//	wait.go        [Waiter] waits for the end of the run
//
// Five files serve other requests:
//
//	stored_key.go  readers get the stored data of keys, without a worker
//	stored_list.go workers and readers get the items of lists
//	folder.go      workers read and change the records of folders, and learn which folders they can delete
//	watch.go       watchers get the events and the running calls of a key
//	ticket.go      a ticket lets a browser call and watch one key, and reach its ports
//
// The packages rpc, rest and admin decode requests and encode answers. Two of them do more: rest enforces the tickets of
// browsers, and admin writes audit records, and imports and deletes keys.
//
// The package keeps no state of a call between requests, so a caller can continue at any node.
package class

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// Service implements the calls of the gRPC service limpet.v1.Member that are about classes. The package rpc adds the other
// calls, and decodes the two calls that contain messages of Hatchet's protocol: PutClassWorkflow and StartCall.
type Service struct {
	Cluster  *call.Cluster
	Reporter *call.Reporter
	Watchers *Watchers
	// CountUnusedSteps is called for the steps that a call has left unused. It can be nil.
	CountUnusedSteps func(tenant state.TenantID, class, method string, steps int)
	// Tickets is empty if the cluster has no port for browsers.
	Tickets TicketConfig
	// FindCircles returns the waits of a worker that close a circle. If it is nil, none are found.
	FindCircles func(context.Context, *limpetv1.ReportWaitsRequest) *limpetv1.ReportWaitsResponse
}
