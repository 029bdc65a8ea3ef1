package sim

import (
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// maxSecondTenantRuns is the maximum number of live runs of a second tenant. The tenant tries to start one run more
// than that.
const maxSecondTenantRuns = 2

func secondTenantHost(n int) string { return fmt.Sprintf("g%d", n) }

// runSecondTenant creates a second tenant with a workflow, a worker and runs, and deletes the tenant after the given
// time. The workflow has the same name as a workflow of the first tenant, and the worker can execute all actions. So
// checkers notice if a task run is assigned to a worker of the wrong tenant.
func (w *world) runSecondTenant(host string, lifetime time.Duration) {
	workerHost, remove := w.addSecondTenant()
	defer remove()
	id := w.uuid()
	call := func(op string, cmd *limpetv1.Command) bool {
		res, ok := w.proposeForOperator(host, op, cmd)
		if no := res.Refusal; no != nil && !isExpectedRefusal(no) {
			w.fail("%s for another tenant was refused: %v", op, no)
		}
		return ok
	}
	if !call(history.OpCreateTenant, &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
		TenantId: id, Name: "guest " + id, Create: true, ActorTenantId: tenant, Actor: "sim", Limits: &limpetv1.TenantLimits{LiveRuns: new(int64(maxSecondTenantRuns))},
	}}}) {
		return
	}
	f := workflowsWithRuns()[w.randomIndex(4)]
	put, err := w.putTenantWorkflow(id, f)
	if err != nil {
		w.fail("%v", err)
		return
	}
	k := &worker{world: w, host: workerHost, tenant: id, plan: WorkerPlan{Slots: 1, HasAgent: w.chance(0.5), Zone: zones()[0], Size: 1}}
	if w.chance(0.7) { // otherwise, its runs wait until the tenant is deleted
		k.start()
	}
	if call(history.OpSecondTenant, put) {
		for range maxSecondTenantRuns + 1 {
			call(history.OpSecondTenant, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
				TenantId: id, Runs: []*limpetv1.RunSpec{{RunId: w.uuid(), Workflow: f.name}},
			}}})
		}
	}
	w.importForSecondTenant(host, id)
	_ = sleep(w.ctx, lifetime)
	call(history.OpDeleteTenant, &limpetv1.Command{Kind: &limpetv1.Command_DeleteTenant{DeleteTenant: &limpetv1.DeleteTenant{
		TenantId: id, CancelRuns: true, ActorTenantId: tenant, Actor: "sim",
	}}})
	k.crash() // deleting the tenant revoked the worker's token
}

// isExpectedRefusal reports whether this refusal of a second tenant's call is correct. The tenant may have reached its
// limit of live runs, or some nodes may have an old build without tenants.
func isExpectedRefusal(no *fsm.Refusal) bool {
	return no.Why.Code == cause.TenantLiveRuns || waitsForUpgrade(no)
}

// addSecondTenant returns the host for a new second tenant. The caller must call remove when the tenant is deleted.
func (w *world) addSecondTenant() (host string, remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.secondTenants++
	w.liveSecondTenants++
	return secondTenantHost(w.secondTenants), func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.liveSecondTenants--
	}
}

// hasSecondTenants reports whether any second tenant exists.
func (w *world) hasSecondTenants() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.liveSecondTenants > 0
}

// deletedTenantError returns an error text if a worker of a deleted tenant still has a lease, or "".
func deletedTenantError(v state.View) string {
	for _, t := range v.Tenants() {
		if !t.IsDeleted() {
			continue
		}
		for _, k := range v.WorkersOf(t.ID) {
			if k.Lease.State != state.LeaseLost {
				return fmt.Sprintf("tenant %s was deleted, and the lease of its worker %s is %s", t.ID, k.ID, k.Lease.State)
			}
		}
	}
	return ""
}

// runLimitError returns an error text if a tenant has more live runs than its limit allows, or "". The simulation never
// sets a limit below the current number of runs.
func runLimitError(v state.View) string {
	for _, t := range v.Tenants() {
		if live := v.UsageOf(t.ID).Live; t.Limits.LiveRuns > 0 && int64(live) > t.Limits.LiveRuns {
			return fmt.Sprintf("tenant %s has %d live runs, and may have %d", t.ID, live, t.Limits.LiveRuns)
		}
	}
	return ""
}
