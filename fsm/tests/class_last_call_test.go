package fsm_test

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/feature"
)

func TestKeyLeavesWithoutAFreeRunAfterItsLastCall(t *testing.T) {
	const (
		lastCall = "trigger r c.a sticky=c/1 release\n"
		freeRun  = "\n? frees => c/1:...released..."
	)
	playWithRestores(t, storedClass+"import c/1 n=1\nload c/1\n", []scenario{
		{"the worker has dropped the instance", lastCall + `
			trigger s c.a sticky=c/1
			commit r.a n=2 dropped
			? state c/1 => n=2
			? gets s.a => one cold 2`},
		{"the worker has kept the instance", lastCall + "commit r.a n=2" + freeRun},
		{"the call isn't the last", `
			trigger r c.a sticky=c/1
			commit r.a n=2 dropped
			release-key c/1` + freeRun},
		{"the commit hasn't counted", lastCall + `
			commit r.a n=2 base=other dropped
			? gets r.a => one cold 1
			commit r.a n=3` + freeRun},
		{"the commit has failed", lastCall + "commit r.a n+=[2] dropped\n? r => FAILED" + freeRun},
		{"the next stay has a free run", lastCall + `
			commit r.a dropped
			trigger s c.a sticky=c/1 release
			commit s.a` + freeRun},
		{"another key has a free run", `
			trigger r c.a sticky=c/2 release
			trigger s c.a sticky=c/1 release
			commit r.a dropped
			commit s.a` + freeRun},
	})
	for name, class := range map[string]string{"shared methods": "shared/b", "a folder": "hard", "a port": "ports", "a resource": "has/gpu/10"} {
		t.Run(name, func(t *testing.T) {
			newStoredPlayer(t, storedMethods+"worker one 5 disk-id=d class.c=0,"+class+storedWorker+lastCall+"commit r.a n=1 dropped"+freeRun)
		})
	}
	t.Run("an earlier level", func(t *testing.T) {
		p := &scenarioPlayer{testCluster: newTestClusterAt(t, int32(feature.LastCalls.Level()-1))}
		p.playText(storedClass + lastCall + "commit r.a n=1 dropped" + freeRun)
	})
}
