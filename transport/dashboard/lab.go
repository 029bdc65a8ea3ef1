package dashboard

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

// Lab controls the processes of a development cluster, so that users can see what happens when a process fails.
type Lab interface {
	// Look returns the state of the processes.
	Look() (LabState, error)
	// Act applies one of [LabActions] to a process. If the node has to stop itself, Act returns first, so that the page
	// gets a response.
	Act(ctx context.Context, act, name string) error
}

// LabActions contains the actions that can be applied to a process.
var LabActions = []string{"stop", "kill", "pause", "resume", "start"} //nolint:gochecknoglobals // a table that is never changed

// LabState contains the state of the processes, and shows whether the cluster has kept its guarantees.
type LabState struct {
	Nodes   []LabProcess `json:"nodes"`
	Workers []LabProcess `json:"workers"`
	// Invariants contains the guarantees, which are checked with the records of the demo's workers. The list is empty
	// without a demo.
	Invariants []Invariant `json:"invariants"`
}

// LabProcess is a node, or a worker of the demo.
type LabProcess struct {
	Name  string `json:"name"`
	State string `json:"state"` // running, paused or stopped
}

// Invariant is a guarantee that must hold whatever fails.
type Invariant struct {
	Name  string `json:"name"`
	Text  string `json:"text"`
	Holds bool   `json:"holds"`
	// Broken is the number of cases in which the guarantee did not hold. Of is the number of all cases.
	Broken int `json:"broken"`
	Of     int `json:"of"`
}

// serveLab shows the state of a development cluster, and applies an action to a process. Only admins of the first tenant can
// use it.
func (d *Dashboard) serveLab(w http.ResponseWriter, r *http.Request) {
	c, err := d.callerClaims(r)
	if err == nil {
		err = call.CheckOperator(d.cfg.Node.View(), c.Tenant)
	}
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	if d.cfg.Lab == nil {
		d.writeError(w, r, apierror.NotFound("lab", "", "this node was not started by `limpet dev`", "to start a cluster for fault tests, use `limpet dev --demo`"))
		return
	}
	if r.Method == http.MethodPost {
		if err := d.applyLabAction(w, r); err != nil {
			d.writeError(w, r, err)
			return
		}
	}
	state, err := d.cfg.Lab.Look()
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	d.writeJSON(w, r, http.StatusOK, state)
}

func (d *Dashboard) applyLabAction(w http.ResponseWriter, r *http.Request) error {
	var asked struct{ Act, Node string }
	const longest = 4 << 10
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, longest))
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &asked); err != nil {
		return input.Invalid("body", string(text), `must be {"act":"kill","node":"node-1"}`, "")
	}
	if !slices.Contains(LabActions, asked.Act) {
		return input.Invalid("act", asked.Act, "must be one of "+strings.Join(LabActions, ", "), "")
	}
	if err := input.Name("node", asked.Node); err != nil {
		return err
	}
	return d.cfg.Lab.Act(r.Context(), asked.Act, asked.Node)
}
