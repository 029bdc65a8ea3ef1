// Package call connects the handlers of gRPC and HTTP calls to the cluster. It finds the caller's tenant, adds request ids to
// commands, proposes them, and reads the state. Packages rpc, rest, admin and class all use it, so they follow the same
// rules. The calls of methods are in package class.
package call

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/request"
)

// Cluster proposes commands to the cluster and reads its state, through one node.
type Cluster struct {
	Backend clusterapi.Backend
	// Logger receives the warnings about requests. It can be nil.
	Logger hclog.Logger

	status    [2]statusCache        // by clusterapi.StatusDetail
	evaluator triggerexpr.Evaluator // for CheckSchedule
}

// Tenant returns the tenant of the call's token.
func Tenant(ctx context.Context) (state.TenantID, error) {
	claims, ok := auth.FromContext(ctx)
	if !ok {
		return "", &auth.Error{Kind: auth.Unauthenticated, Text: "the call has no token"}
	}
	return claims.Tenant, nil
}

// NewID returns a new id for a run, an event or another object. The node that handles a call creates the ids, because
// the state machine must be deterministic.
func NewID() (string, error) {
	id, err := uuid.NewV7()
	if err != nil {
		return "", fmt.Errorf("create an ID: %w", err)
	}
	return id.String(), nil
}

const (
	// LeaderTimeout is how long a change waits for a leader, in all services. An election takes up to about 2 s, so
	// several fit. The node must answer before its clients give up: a stopping SDK waits 10 s for its last HTTP call,
	// SDKs give up other calls after 8 to 13 s, and the command line and the dashboard after 15 s.
	LeaderTimeout = 8 * time.Second
	// ReadTimeout is how long a read waits for the confirmation that this node is up to date, in all services. It is
	// shorter, because SDKs give up a heartbeat after 5 s.
	ReadTimeout = 3 * time.Second
)

// ErrNotUpToDate means that a node could not make sure that it has applied all committed entries.
var ErrNotUpToDate = errors.New("this node cannot confirm that its data is up to date")

// Propose proposes a command and waits for its result. If the state machine refuses the command, Propose returns the
// refusal as the error. The parameter what describes the command in errors. If a caller repeats a call with the same
// request id, the command is applied only once.
func (d *Cluster) Propose(ctx context.Context, what string, cmd fsm.Command) (fsm.Result, error) {
	// Reports of workers need no request id, because the state machine ignores a report about an attempt that has
	// ended. Storing the ids of all reports would cost more than applying a few reports twice.
	if fsm.TraitsOf(cmd).Report == fsm.NoReport {
		runs := cmd.GetTriggerRuns().GetRuns()
		if len(runs) > 0 && !d.Backend.View().Has(feature.RunsInRequestIDs) {
			runs = nil
		}
		request.SetID(ctx, cmd, runs...)
	}
	return d.ProposeFor(ctx, what, LeaderTimeout, cmd)
}

// ProposeFor is like Propose, for a command that already has a request id or needs none. It waits for a leader until timeout.
func (d *Cluster) ProposeFor(ctx context.Context, what string, timeout time.Duration, cmd fsm.Command) (fsm.Result, error) {
	if err := d.checkInstructions(cmd); err != nil {
		return fsm.Result{}, err
	}
	cpubudget.Release(ctx)
	res, err := d.Backend.ProposeWithin(ctx, timeout, cmd)
	if err != nil {
		return res, apierror.ProposalError(what, err)
	}
	if res.Refusal != nil {
		return res, d.refusalError(res.Refusal)
	}
	d.warnAboutKeys(ctx, cmd)
	return res, nil
}

// WaitUpToDate waits until this node has applied everything that was committed when the call began.
func (d *Cluster) WaitUpToDate(ctx context.Context) error {
	return cpubudget.Wait(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, ReadTimeout)
		defer cancel()
		if err := d.Backend.Barrier(ctx); err != nil {
			return apierror.Unavailable("%w: %s", ErrNotUpToDate, err.Error())
		}
		return nil
	})
}

// Values is one state of the node, together with the values of its stored keys.
type Values struct {
	// View has the present time, like the result of [clusterapi.ViewNow].
	View   state.View
	reader clusterapi.ValueReader
}

// ReadValues returns the node's current state with its values. The caller must close the result.
func (d *Cluster) ReadValues(ctx context.Context) (v Values, err error) {
	err = cpubudget.Wait(ctx, func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, ReadTimeout)
		defer cancel()
		if v.reader, err = d.Backend.ReadValues(ctx); err != nil {
			return unreadableValues(err)
		}
		return nil
	})
	switch {
	case err == nil:
		v.View = v.reader.View().AtWall(d.Backend.Wall())
	case v.reader != nil:
		v.Close()
	}
	return v, err
}

// Load returns a copy of a key of View that contains its values.
func (v Values) Load(k *state.StoredKey) (*state.StoredKey, error) {
	loaded, err := v.reader.Load(k)
	if err != nil {
		return nil, unreadableValues(err)
	}
	return loaded, nil
}

// ReadItems returns up to limit items of a list of the key id, with up to maxBytes together.
func (v Values) ReadItems(id state.KeyID, l *state.StoredList, start int64, limit, maxBytes int) ([]string, error) {
	items, err := v.reader.ReadItems(id, l, state.ItemRange{Start: start, Limit: limit, MaxBytes: maxBytes})
	if err != nil {
		return nil, unreadableValues(err)
	}
	return items, nil
}

// PlanCut returns the size and the checksum of the first kept items of a list of the key id.
func (v Values) PlanCut(id state.KeyID, l *state.StoredList, kept int64) (*limpetv1.ListCut, error) {
	cut, err := v.reader.PlanCut(id, l, kept)
	if err != nil {
		return nil, unreadableValues(err)
	}
	return cut, nil
}

// FirstRow implements [state.RowReader].
func (v Values) FirstRow(from, to string) (row string, value []byte, err error) {
	if row, value, err = v.reader.FirstRow(from, to); err != nil {
		err = unreadableValues(err)
	}
	return row, value, err
}

// Keys returns a reader for the resident and the parked keys of View.
func (v Values) Keys() state.KeyReader { return state.KeyReader{View: v.View, Rows: v} }

// ReadViewWith returns the node's current state, in which the key id is resident if it has stored data. Its time is the time of
// the latest entry. The state can be newer than the next result of Backend.View.
func (d *Cluster) ReadViewWith(ctx context.Context, id state.KeyID) (state.View, error) {
	values, err := d.ReadValues(ctx)
	if err != nil {
		return state.View{}, err
	}
	defer values.Close()
	return state.KeyReader{View: values.reader.View(), Rows: values}.ViewWith(id)
}

// AddParkedKey returns v with the current data of the key id, if that key may be parked in v. The result is for descriptions: the
// key can be newer than the rest of the state.
func (d *Cluster) AddParkedKey(ctx context.Context, v state.View, id state.KeyID) (state.View, error) {
	if !v.MayBeParked(id) {
		return v, nil
	}
	current, err := d.ReadViewWith(ctx, id)
	if err != nil {
		return v, err
	}
	isRunning := func(t state.KeyTimer) bool { return t.IsRunning }
	if k, exists := current.StoredKey(id); exists && !slices.ContainsFunc(k.Timers, isRunning) { // v may lack their runs
		return v.WithStoredKey(k), nil
	}
	return v, nil
}

// Close ends the use of the values. View stays valid.
func (v Values) Close() { v.reader.Close() }

func unreadableValues(err error) error {
	return apierror.Unavailable("this node can't read its stored state: %s; try another node", err.Error())
}

// Require returns a refusal that names the old nodes if the cluster doesn't have a feature yet. A handler needs it only
// if [fsm.FeatureOf] doesn't return the feature for its command, because the node checks each command before it
// proposes it.
func (d *Cluster) Require(f feature.Feature) error {
	if no := d.Backend.CheckFeature(f); no != nil {
		return no
	}
	return nil
}

// DescribeUnserved returns why the cluster can't run a version of a workflow, or an empty string if it can.
func DescribeUnserved(view state.View, v *state.Version) string {
	features := view.Unserved(v)
	isUnsupported := func(name string) bool { return definition.GatedFeature(name) == feature.Unsupported }
	return say.Unserved(features, !slices.ContainsFunc(features, isUnsupported))
}

// refusalError returns the error for a refused command. The rules of an older level refuse some newer features in their
// own ways, which must never change. Callers get the same refusal for them as for all other features.
func (d *Cluster) refusalError(no *fsm.Refusal) error {
	f, ok := missingFeature(no.Why)
	if !ok {
		return no
	}
	err := d.Require(f)
	switch {
	case err == nil:
		return no
	case no.Why.Code == cause.WorkflowNotServed:
		return fmt.Errorf("workflow %q: %w", no.Got, err)
	}
	// The caller can also avoid the feature, and the refusal of the state machine says how.
	return fmt.Errorf("%w. Until then: %s", err, no.Error())
}

// missingFeature returns the feature with which the state machine would not have refused a command for this reason. It
// returns false if no upgrade to this build removes the reason. All these refusals have a workflow's name as their value.
func missingFeature(why cause.Reason) (f feature.Feature, ok bool) {
	switch {
	case why.Code == cause.WorkflowHasRuns:
		return feature.DeleteWithRuns, true
	case why.Code == cause.WorkflowNameAlike:
		return feature.CaseSensitiveNames, true
	case why.Code == cause.WorkflowNotServed && len(why.Args) > 0:
		// The argument lists the stored names of the workflow's options. Runs can start when the cluster has the newest.
		for name := range strings.SplitSeq(why.Args[0], ", ") {
			if needs := definition.GatedFeature(name); needs.Level() > f.Level() {
				f = needs
			}
		}
		return f, f.Level() <= state.NewestLevel
	}
	return f, false
}
