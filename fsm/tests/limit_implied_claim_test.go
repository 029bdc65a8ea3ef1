package fsm_test

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const workflowsInTurn = `
	workflow c.a NONE a:key=input.key;turns;retries=1;backoff=2;timeout=1h
	workflow c.b NONE a:key=input.key;turns;timeout=1h
	workflow pair NONE a:key=input.key;turns;timeout=1h b<a
	workflow loose NONE a:timeout=1h
`

// describeClaim returns "stored", "implied" or "none", and whether the claim of a run has its place.
func (p *scenarioPlayer) describeClaim(run string) string {
	v := p.m.Peek()
	r := v.MustRun(state.RunID(p.id(run)))
	c, ok := v.ClaimOfRun(r)
	if !ok {
		return "none"
	}
	return map[bool]string{true: "implied", false: "stored"}[v.HasImpliedClaim(r)] + map[bool]string{true: " holding"}[c.Stage == limitstate.Holding]
}

func TestOnlyARunThatIsAloneHasAnImpliedClaim(t *testing.T) {
	const first, worker = "trigger r1 c.a sticky=c/1\n", "worker one 5 c.a c.b pair loose\n"
	for name, c := range map[string]struct{ script, want string }{
		"while it waits for a worker":        {first, "implied"},
		"while it runs":                      {worker + first, "implied holding"},
		"between two attempts":               {worker + first + "fail r1.a", "implied holding"},
		"after a replay while it runs":       {worker + first + "replay r1", "implied holding"},
		"after the restore of a backup":      {worker + first + "restore-backup", "implied holding"},
		"beside a run of another key":        {worker + first + "trigger r2 c.a sticky=c/2", "implied holding"},
		"after its end":                      {worker + first + "complete r1.a", "none"},
		"after a replay of the finished run": {worker + first + "complete r1.a\nreplay r1", "stored holding"},
		"beside a second call":               {worker + first + "trigger r2 c.b sticky=c/1", "stored holding"},
		"beside a second call that waits":    {first + "trigger r2 c.b sticky=c/1", "stored"},
		"after the second call has ended":    {worker + first + "trigger r2 c.b sticky=c/1\ncancel r2", "stored holding"},
		"beside a run without the limit":     {worker + first + "trigger r2 loose sticky=c/1", "stored holding"},
		"beside a replayed call":             {worker + "trigger r0 c.a sticky=c/1\ncomplete r0.a\n" + first + "replay r0", "stored holding"},
		"as the second run":                  {worker + "trigger r0 loose sticky=c/1\n" + first, "stored holding"},
		"with two tasks":                     {worker + "trigger r1 pair sticky=c/1", "stored holding"},
	} {
		t.Run(name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(workflowsInTurn + c.script)
			if got := p.describeClaim("r1"); got != c.want {
				t.Errorf("got the claim %q, want %q", got, c.want)
			}
		})
	}
}

func TestClaimsAreStoredBelowTheirLevel(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, int32(feature.ImpliedClaims.Level()-1))}
	p.playText(workflowsInTurn + "worker one 5 c.a\ntrigger r1 c.a sticky=c/1")
	if got := p.describeClaim("r1"); got != "stored holding" {
		t.Errorf("got the claim %q, want a stored one with its place", got)
	}
}

// Two machines get the same commands. The limit of the second one has another name, so all its claims are stored. Users must see
// no difference.
func TestImpliedClaimsBehaveLikeStoredOnes(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		implied, stored := &scenarioPlayer{testCluster: newTestCluster(t)}, &scenarioPlayer{testCluster: newTestCluster(t)}
		implied.playText(workflowsInTurn)
		stored.playText(strings.ReplaceAll(workflowsInTurn, ";turns", ";turns=other"))
		var runs, script []string
		play := func(line string) {
			script = append(script, line)
			implied.playLines(line)
			stored.playLines(line)
			for _, run := range runs {
				for _, query := range [][]string{{run}, {run + ".a"}, {"pin", run}} {
					if got, want := implied.answerQuery(query), stored.answerQuery(query); got != want {
						rt.Fatalf("%s\n? %s\n  got  %s\n  want %s", strings.Join(script, "\n"), query, got, want)
					}
				}
			}
		}
		pick := func(label string, from ...string) string { return rapid.SampledFrom(from).Draw(rt, label) }
		play("worker one 2 c.a c.b pair loose")
		workers := []string{"one"}
		for step := range rapid.IntRange(1, 30).Draw(rt, "steps") {
			switch kind := rapid.IntRange(0, 11).Draw(rt, "kind"); {
			case kind < 3 || len(runs) == 0:
				line := fmt.Sprintf("trigger r%d %s sticky=c/%s", step, pick("workflow", "c.a", "c.a", "c.b", "pair", "loose"), pick("key", "1", "1", "2"))
				if len(runs) > 0 && rapid.Bool().Draw(rt, "is a child") {
					line += fmt.Sprintf(" key=%d parent=%s.a", step, pick("parent", runs...))
				}
				runs = append(runs, fmt.Sprint("r", step))
				play(line)
			case kind < 7:
				play(pick("report", "start", "complete", "complete", "fail") + " " + pick("run", runs...) + ".a")
			case kind == 7:
				play(pick("operation", "cancel", "replay") + " " + pick("run", runs...))
			case kind == 8:
				play(pick("operation", "detach", "pause", "resume", "drain", "lose") + " " + pick("worker", workers...))
			case kind == 9:
				workers = append(workers, fmt.Sprint("w", step))
				play(fmt.Sprintf("worker w%d 1 c.a c.b pair loose", step))
			default:
				play(pick("operation", "sleep 3s", "hold c.a", "let-go c.a", "release-key c/1"))
			}
		}
	})
}

func TestCallsTakeTurnsWithRunsOfAPlainKeyLimit(t *testing.T) {
	for _, where := range []string{"task", "workflow"} {
		given := "workflow old NONE a:timeout=1h;plain=" + where + workflowsInTurn + "worker one 5 c.a old\n"
		playScenarios(t, []scenario{
			{"the call comes second, with the limit on the " + where, given + `
				trigger r1 old
				trigger r2 c.a sticky=c/1
				? r2.a => QUEUED attempt=0
				complete r1.a
				? r2.a => ASSIGNED...`},
			{"the call comes first, with the limit on the " + where, given + `
				trigger r1 c.a sticky=c/1
				trigger r2 old
				? r2.a => QUEUED attempt=0
				complete r1.a
				? r2.a => ASSIGNED...`},
		})
	}
}
