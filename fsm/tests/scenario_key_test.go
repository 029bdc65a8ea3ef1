package fsm_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// playStickyKey plays the commands of scenarios about sticky keys. It returns false for other verbs.
//
//	set-key WORKFLOW [key=EXPRESSION] [space=S] [strategy=SOFT] [ttl=1m]
//	release-key SPACE/KEY | drain-keys WORKER UNTIL_IDLE|KEEP | hand-over WORKER | max-keys N
//	free SPACE/KEY [started|failed]   report about the free run of a key; by default, that it has completed
//	name-free SPACE/KEY   gives the free run of a key the name "free" | renew-fence RUN.TASK FENCE
//	? key SPACE/KEY | ? keys WORKER | ? frees | ? gets RUN.TASK | ? instance RUN.TASK
func (p *scenarioPlayer) playStickyKey(verb string, args []string) bool {
	p.t.Helper()
	switch verb {
	case "set-key":
		settings := &limpetv1.StickyKeySettings{}
		for _, a := range args[1:] {
			switch name, value, _ := strings.Cut(a, "="); name {
			case "key":
				settings.Expression = &value
			case "space":
				settings.Space = &value
			case "strategy":
				settings.Strategy = new(limpetv1.Strategy(limpetv1.Strategy_value["STRATEGY_"+value]))
			case "ttl":
				settings.Ttl = new(int64(parseDuration(p.t, value)))
			}
		}
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{
			TenantId: testTenant, Workflow: args[0], StickyKey: settings, Actor: "ops",
		}}})
	case "release-key":
		p.apply(releaseStickyKeyCommand(args[0]))
	case "drain-keys":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: testTenant, WorkerId: p.id(args[0]), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING,
			Keys: limpetv1.DrainKeys(limpetv1.DrainKeys_value["DRAIN_KEYS_"+args[1]]),
		}}})
	case "hand-over":
		stop := &limpetv1.SetWorkerMode{TenantId: testTenant, WorkerId: p.id(args[0]), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, ByWorker: true, Stopping: true}
		if w, ok := p.m.Peek().Worker(state.WorkerID(stop.GetWorkerId())); ok {
			stop.Token, stop.Incarnation = w.Token, w.Incarnation
		}
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: stop}})
	case "max-keys":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
			TenantId: testTenant, Limits: &limpetv1.TenantLimits{StickyKeys: new(int64(atoi(p.t, args[0])))},
		}}})
	case "renew-fence":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_RenewFence{RenewFence: &limpetv1.RenewFence{
			TenantId: testTenant, TaskRunId: string(p.task(args[0]).ID), Fence: int64(atoi(p.t, args[1])),
		}}})
	case "free", "name-free":
		b, ok := p.m.Peek().Binding(testKeyID(args[0]))
		if !ok || b.FreeRun == "" {
			p.t.Fatalf("the key %s has no free run", args[0])
		}
		p.names["free"] = string(b.FreeRun)
		if verb == "free" {
			p.apply(reportCommand(append(args[1:], "completed")[0], string(b.FreeRun), -1, ""))
		}
	default:
		return false
	}
	return true
}

func testKeyID(name string) state.KeyID { return state.KeyID(testTenant + "/" + name) }

func releaseStickyKeyCommand(name string) fsm.Command {
	space, key, _ := strings.Cut(name, "/")
	return &limpetv1.Command{Kind: &limpetv1.Command_ReleaseStickyKey{ReleaseStickyKey: &limpetv1.ReleaseStickyKey{
		TenantId: testTenant, Space: space, Key: key, Actor: "ops", Reason: "test",
	}}}
}

// stickyKeyVerdict returns what a node sends for a run of a workflow whose key is name.
func (b *testCluster) stickyKeyVerdict(workflow, name string, release bool) *limpetv1.Verdict {
	v := b.m.Peek()
	flow, _ := v.Workflow(testTenant, workflow)
	space, key, _ := strings.Cut(name, "/")
	var limits []string
	if latest := v.MustVersion(flow.Latest); latest.KeyExpression != "" && len(latest.Limits) == 1 {
		limits = []string{key} // a key in the code has a limit of its own
	}
	return &limpetv1.Verdict{VersionId: string(flow.Latest), Limits: limits, StickyKey: &limpetv1.StickyKeyVerdict{
		Expression: flow.KeyRule(v.MustVersion(flow.Latest)).Expression, Space: space, Key: key, Release: release,
	}}
}

func (p *scenarioPlayer) answerKeyQuery(args []string) string {
	v := p.m.Peek()
	var words []string
	switch args[0] {
	case "key":
		b, ok := v.Binding(testKeyID(args[1]))
		if !ok {
			return "none"
		}
		phase := [...]string{"", "idle", "busy", "finishing", "due", "due", "freeing", "stuck"}[b.Phase]
		return strings.TrimSpace(fmt.Sprintf("%s %s %s", b.Worker, phase, b.End))
	case "keys":
		for b := range v.BindingsOn(p.worker(args[1]).ID, 0) {
			words = append(words, b.ID.Key())
		}
		slices.Sort(words)
	case "gets":
		t := p.task(args[1])
		return fmt.Sprintf("%s %s %d", t.Worker, t.KeyState, t.Fence)
	case "instance":
		t := p.task(args[1])
		return fmt.Sprintf("%d new=%t", t.Fence, t.HasNewFence)
	case "frees":
		for r := range v.Runs(false) {
			if r.Sticky != nil && !r.UsesKey() {
				var in map[string]string
				if err := json.Unmarshal(r.Input, &in); err != nil {
					p.t.Fatal(err)
				}
				words = append(words, fmt.Sprintf("%s/%s:%s:%s:%s", in["space"], in["key"], in["fence"], in["reason"], r.Status))
			}
		}
	}
	return strings.Join(words, " ")
}
