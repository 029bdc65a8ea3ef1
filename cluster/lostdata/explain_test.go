package lostdata

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestNodeFormsNoClusterWhileARunningOneMayCountOnIt(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		v := startVoter(t, &fakeHost{}, 0)
		expectObstacleFor := func(step string, duration time.Duration) {
			t.Helper()
			time.Sleep(duration - 1)
			before := v.FormationObstacle()
			time.Sleep(time.Nanosecond)
			if after := v.FormationObstacle(); before == "" || after != "" {
				t.Errorf("%s: got %q and then %q, want an obstacle for exactly %v", step, before, after, duration)
			}
		}
		expectObstacleFor("after the start", 2*v.cfg.Election)
		v.RecordRefusal("a", "a:1")
		expectObstacleFor("after a message of Raft", callerTimeout)
	})
}

// A recovery can lose confirmed runs, so it must not be advised while an election is possible.
func TestRecoveryIsAdvisedOnlyWhileHalfOfTheVotersAbstain(t *testing.T) {
	testkit.Within(t, abstainerTimeout, func(t *testing.T) {
		v := startVoter(t, &fakeHost{servers: threeServers()}, 5)
		report := func(from string, abstains bool) {
			v.Answer(t.Context(), from, &limpetv1.ProgressReport{Abstains: abstains, Starts: 1})
		}
		expect := func(voters, wantNames, wantNext string) {
			t.Helper()
			if why, next := v.ExplainNoLeader(strings.Fields(voters)); !strings.HasSuffix(why, wantNames) || (why == "") != (wantNames == "") || next != wantNext {
				t.Errorf("voters %s: got %q and %q, want the nodes %q and the advice %q", voters, why, next, wantNames, wantNext)
			}
		}
		expect("a b c", "", "")
		report("c", true)
		expect("a b c", " c", "")
		expect("b c", " c", recoveryAdvice)
		report("a", true)
		expect("c b a", " a, c", recoveryAdvice)
		report("a", false)
		time.Sleep(abstainerTimeout - 1)
		expect("a b c", " c", "")
		time.Sleep(time.Nanosecond)
		expect("a b c", "", "")
	})
}

func TestEmptyNodeExplainsWhichNodesItWaitsFor(t *testing.T) {
	for voters, c := range map[string]struct{ explains, needsC, needsRecovery bool }{
		"a c":   {}, // this node is new
		"a b c": {explains: true, needsC: true},
		"a b":   {explains: true, needsRecovery: true},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			v := startVoter(t, &fakeHost{answer: &limpetv1.ProgressAnswer{Term: 5, Voters: strings.Fields(voters)}}, 0)
			synctest.Wait()
			why, next := v.Explain(false)
			if (why != "") != c.explains || strings.Contains(next, " c;") != c.needsC || (next == recoveryAdvice) != c.needsRecovery {
				t.Errorf("voters %s: got %q and %q, want %+v", voters, why, next, c)
			}
		})
	}
}
