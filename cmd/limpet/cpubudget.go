package main

import (
	"context"
	"os"

	"github.com/limpet-dev/limpet/internal/cpubudget"
)

// budget is the processor time that all expensive work in the process shares.
type budget = cpubudget.Budget

func newBudget() *budget {
	return cpubudget.New(cpubudget.Config{Quota: cpubudget.Quota(os.DirFS("/"))})
}

// conditionContext returns a context for evaluating the conditions of waiting tasks, which can need much processor
// time. The budget treats all evaluations in such contexts as one caller. Call end after the evaluation.
func (p *program) conditionContext(ctx context.Context) (within context.Context, end func()) {
	return p.budget.BeginPatient(ctx, cpubudget.Caller{Tenant: "conditions"})
}
