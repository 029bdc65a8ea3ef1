package scheduler_test

import (
	"testing"
)

// The first assignment of a run also pins the run.
func TestPlacementOfFirstTask(t *testing.T) {
	checkPlacements(t, "flow x NONE a\nflow w SOFT a b\nflow h HARD a b", []placementCase{
		{"SOFT prefers a worker with room for all queued tasks", "worker busy 4 w x\nrun q x\nsettle\nworker idle 1 w\nrun r w", "r.a on busy LEAST_LOADED, r.b on busy PINNED"},
		{"SOFT waits for a large worker that is busy", "worker large 2 w x\nrun q x\nsettle\nworker small 1 w\nrun r w", ""},
		{"SOFT stops waiting after a while", "worker large 2 w x\nrun q x\nsettle\nworker small 1 w\nrun r w\nsleep 500ms", "r.a on small LEAST_LOADED"},
		{"SOFT does not wait for a paused worker", "worker large 2 w\npause large\nworker small 1 w\nrun r w", "r.a on small LEAST_LOADED"},
		{"SOFT does not wait for a lost worker", "worker large 2 w\nlose large\nworker small 1 w\nrun r w", "r.a on small LEAST_LOADED"},
		{"SOFT does not wait for a worker without a required label", "worker large 2 w\nworker small 1 zone=a w\nrun r w need=zone:a", "r.a on small LEAST_LOADED"},
		{"SOFT does not wait if no worker is large enough", "worker small 1 w\nrun r w", "r.a on small LEAST_LOADED"},
		{"HARD does not wait for room for all tasks", "worker large 2 h x\nrun q x\nsettle\nworker small 1 h\nrun r h", "r.a on small LEAST_LOADED"},
		{"SOFT prefers a worker that can run all tasks", "worker all 4 w x\nrun q x\nsettle\nworker part 4 w:a\nrun r w", "r.a on all LEAST_LOADED, r.b on all PINNED"},
		{"SOFT accepts a worker that can run the first task", "worker part 4 w:a\nrun r w", "r.a on part LEAST_LOADED"},
		{"SOFT accepts such a worker if better ones are full", "worker all 1 w x\nrun q x\nsettle\nworker part 4 w:a\nrun r w\nsleep 500ms", "r.a on part LEAST_LOADED"},
		{"HARD needs a worker that can run all tasks", "worker all 4 h x\nrun q x\nsettle\nworker part 4 h:a\nrun r h", "r.a on all LEAST_LOADED, r.b on all PINNED"},
		{"HARD waits for such a worker", "worker part 4 h:a\nrun r h", ""},
		{"finished tasks need no room", "worker busy 2 w x\nrun q x\nsettle\nworker idle 1 w\nrun r w\ncancel r.b", "r.a on idle LEAST_LOADED"},
	})
	checkPlacements(t, "flow x NONE a\nflow w SOFT a b c\nworker busy 4 w x\nrun q x\nsettle", []placementCase{
		{"room for three queued tasks", "worker idle 2 w\nrun r w", "r.a on busy LEAST_LOADED, r.c on busy PINNED, r.b on busy PINNED"},
	})
	checkPlacements(t, "flow x NONE a\nflow w SOFT a b*1+1\nworker busy 4+1 w x\nrun q x\nsettle", []placementCase{
		{"room for each slot type", "worker idle 4 w\nrun r w", "r.a on busy LEAST_LOADED, r.b on busy PINNED"},
		{"slot type that is fully in use", "flow g NONE a*1+1\nworker idle 19+1 w g\nrun y g\nsettle\nrun r w", "r.a on busy LEAST_LOADED, r.b on busy PINNED"},
	})
}

// A child run starts on its parent's worker if that worker can run it now. Otherwise it starts elsewhere.
func TestPlacementOfChildRuns(t *testing.T) {
	checkPlacements(t, "flow p NONE a\nflow n NONE a\nflow w SOFT a b<a\nflow h HARD a b<a", []placementCase{
		{"SOFT on its parent's worker", "worker one 3 p w\nrun r p\nsettle\nworker two 3 w\nrun c w child=r.a", "c.a on one PARENT_WORKER"},
		{"HARD on its parent's worker", "worker one 3 p h\nrun r p\nsettle\nworker two 3 h\nrun c h child=r.a", "c.a on one PARENT_WORKER"},
		{"NONE on any worker", "worker one 3 p n\nrun r p\nsettle\nworker two 3 n\nrun c n child=r.a", "c.a on two LEAST_LOADED"},
		{"parent's worker cannot run it", "worker one 3 p\nrun r p\nsettle\nworker two 3 w\nrun c w child=r.a", "c.a on two LEAST_LOADED"},
		{"SOFT where only the first task can run", "worker one 3 p w:a\nrun r p\nsettle\nworker two 3 w\nrun c w child=r.a", "c.a on one PARENT_WORKER"},
		{"HARD not where only the first task can run", "worker one 3 p h:a\nrun r p\nsettle\nworker two 3 h\nrun c h child=r.a", "c.a on two LEAST_LOADED"},
		{"with its parent's slots if the worker is full", "worker one 1 p w\nrun r p\nsettle\nworker two 3 w\nrun c w child=r.a", "c.a on one PARENT_WORKER borrowed"},
		{"with its parent's slots if it is pinned to the worker", "worker one 1 p w\nrun r p\nsettle\nrun c w child=r.a on=one", "c.a on one PINNED borrowed"},
		{
			"with its parent's slots if another run has just filled the worker",
			"flow o NONE a\nworker one 2 o p w\nrun r p\nsettle\nworker two 1 n\nrun x n priority=3\nrun y o priority=3\nrun c w child=r.a",
			"x.a on two LEAST_LOADED, y.a on one LEAST_LOADED, c.a on one PARENT_WORKER borrowed",
		},
	})
}

// A parent lends its slots to one child at a time. Other task runs may use the slots that the child doesn't need.
func TestBorrowedSlots(t *testing.T) {
	checkPlacements(t, "flow p NONE a\nflow big NONE a*3\nflow w SOFT a\nflow o NONE a", []placementCase{
		{"two parents on the same worker", "worker one 2 p w\nrun r p\nrun q p\nsettle\nrun c w child=r.a\nrun d w child=q.a", "c.a on one PARENT_WORKER borrowed, d.a on one PARENT_WORKER borrowed"},
		{"only one child at a time", "worker one 1 p w\nrun r p\nsettle\nrun c w child=r.a\nsettle\nrun d w child=r.a", ""},
		{
			"other runs use the slots that the child leaves free", "worker one 4 big w o\nrun r big\nsettle\nrun y o priority=3\nrun c w child=r.a\nrun z o",
			"y.a on one LEAST_LOADED, c.a on one PARENT_WORKER borrowed, z.a on one LEAST_LOADED",
		},
	})
}

// The scheduler chooses the worker with the highest weight of preferred labels. Of several, it chooses the least
// loaded.
func TestChoiceByLabelsAndLoad(t *testing.T) {
	checkPlacements(t, "flow x NONE a\nflow w NONE a", []placementCase{
		{"higher label score", "worker one 9 zone=a w\nworker two 9 zone=b w\nrun r w like=zone:a:1 like=zone:b:2", "r.a on two LABEL_WEIGHT"},
		{"same label score, lower load", "worker one 2 zone=a rack=1 w x\nrun q x\nsettle\nworker two 2 zone=a rack=2 w\nrun r w like=zone:a:5", "r.a on two LABEL_WEIGHT"},
		{"no worker with a negative score", "worker one 9 zone=a w\nworker two 9 w\nrun r w like=zone:a:-5", "r.a on two LEAST_LOADED"},
		{"negative score if there is no other worker", "worker one 9 zone=a w\nrun r w like=zone:a:-5", "r.a on one LEAST_LOADED"},
		{"least negative score", "worker one 9 zone=a w\nworker two 9 zone=b w\nrun r w like=zone:a:-5 like=zone:b:-2", "r.a on two LEAST_LOADED"},
		{"lower share of slots in use", "worker one 9 w x\nrun q x\nsettle\nworker two 3 w x\nrun p x\nsettle\nrun r w", "r.a on one LEAST_LOADED"},
		{"particular worker among equal ones", "worker one 1 limpet.place=there w\nworker two 1 limpet.place=here w\nrun r w need=limpet.place:here", "r.a on two LEAST_LOADED"},
		{"idle worker with very many slots", "flow h NONE a*3000\nworker one 3000 w x h\nworker two 3000 w x h\nrun p x\nrun q x\nsettle\ndone q.a\nrun r h", "r.a on two LEAST_LOADED"},
		{"busy worker before an unstable one", "worker one 3 w x\nworker two 3 w x\nrun q x\nsettle\nlose two\nattach two\nlose two\nattach two\nlose two\nattach two\nrun r w", "r.a on one LEAST_LOADED"},
	})
	checkPlacements(t, "flow h HARD a b<a need=limpet.place:here c<a\nflow s SOFT a b<a need=limpet.place:here c<a\nworker one 1 limpet.place=there h s\nworker two 1 limpet.place=here h s", []placementCase{
		{"HARD on the worker that a later task requires", "run r h", "r.a on two LEAST_LOADED"},
		{"SOFT on the worker that a later task requires", "run r s", "r.a on two LEAST_LOADED"},
	})
}

// A run that no worker can take must not block other runs of its workflow that ask for other labels.
func TestUnplaceableRunDoesNotBlockOtherLabels(t *testing.T) {
	for _, sticky := range []string{"NONE", "SOFT", "HARD"} {
		checkPlacements(t, "flow w "+sticky+" a b<a\nworker one 9 zone=a w", []placementCase{
			{sticky, "run r w need=zone:b\nrun q w need=zone:a\nrun p w", "q.a on one LEAST_LOADED, p.a on one LEAST_LOADED"},
		})
	}
}

// A child that can borrow its parent's slots must not wait behind siblings that can't, or that don't need to.
func TestChildCanBorrowBehindSiblings(t *testing.T) {
	checkPlacements(t, "flow p HARD a*1+1\nflow w SOFT a b\nflow h HARD a b<a\nflow o SOFT a", []placementCase{
		{
			"sibling finds room on another worker", "worker one 2+1 p w:b\nworker two 1 w:a\nrun r p\nsettle\nrun c w child=r.a\nrun d p child=r.a",
			"d.a on one PARENT_WORKER borrowed, c.a on two LEAST_LOADED",
		},
		{"HARD sibling cannot run all tasks there", "worker one 1+1 p h:a o\nrun r p\nsettle\nrun c h child=r.a\nrun d o child=r.a", "d.a on one PARENT_WORKER borrowed"},
		{"HARD sibling cannot run all tasks there, but has room", "worker one 2+1 p h:a\nrun r p\nsettle\nrun c h child=r.a\nrun d p child=r.a", "d.a on one PARENT_WORKER borrowed"},
	})
}
