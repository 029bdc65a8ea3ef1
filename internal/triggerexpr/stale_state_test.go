package triggerexpr_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/triggerexpr"
)

func TestNodeThatLacksTheWorkflowKeepsTheKeyFromMetadata(t *testing.T) {
	metadata := []byte(`{"limpet.key":"chat/17"}`)
	for name, cmd := range map[string]*limpetv1.Command{
		"trigger": {Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: id(3), Workflow: "w", Metadata: metadata}},
		}}},
		"event": {Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: tenant, Events: []*limpetv1.Event{{Id: id(3), Key: "said", Metadata: metadata}},
		}}},
	} {
		t.Run(name, func(t *testing.T) {
			behind, leader := newMachine(t), newMachine(t)
			putWorkflow(t, leader, id(1), id(2), &limpetv1.WorkflowDefinition{
				Name: "w", EventTriggers: []string{"said"}, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}},
			})
			new(triggerexpr.Evaluator).Fill(behind.View, cmd)
			apply(t, leader, cmd)
			if !leader.View().KeyHasRuns(tenant + "/chat/17") {
				t.Error("no run has the key chat/17")
			}
		})
	}
}
