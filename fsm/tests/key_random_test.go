package fsm_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

var keySeeds = flag.Uint64("key-seeds", 30, "the number of random scenarios with sticky keys")

// keyJudge follows what the workers receive, and checks the promises of sticky keys without reading any binding.
type keyJudge struct {
	*scenarioPlayer
	seen map[string]bool // attempts that it has judged
	// homes contains the process with the highest fence of each key. freed contains the fences whose free run a worker has
	// received, and completed those under which a task has completed on a worker.
	homes     map[state.KeyID]keyHome
	freed     map[int64]bool
	completed map[int64]bool
	replayed  map[state.RunID]bool
}

type keyHome struct {
	worker      state.WorkerID
	incarnation string
	fence       int64
	isWarm      bool
}

func (j *keyJudge) judgeAssignments() {
	v := j.m.Peek()
	for w := range v.Workers() {
		if n := v.CountKeysOn(w.ID, "c"); n > 2 {
			j.t.Fatalf("worker %s has %d keys", w.Name, n)
		}
		for t := range v.Assignments(w.ID) {
			if attempt := fmt.Sprint(t.ID, t.Attempt); !j.seen[attempt] {
				j.seen[attempt] = true
				j.judge(v.MustRun(t.Run), t, w)
			}
		}
	}
}

func (j *keyJudge) judge(r *state.Run, t *state.TaskRun, w *state.Worker) {
	if r.Sticky == nil || t.KeyState == state.KeyAway && r.Sticky.Strategy == definition.StrategySoft {
		return
	}
	j.judgeOrder(r, t)
	home := j.homes[r.Sticky.ID]
	if !r.UsesKey() {
		var in struct {
			Fence int64 `json:"fence,string"`
		}
		if err := json.Unmarshal(r.Input, &in); err != nil || in.Fence != home.fence || w.ID != home.worker {
			j.t.Fatalf("%s frees %s, which is at %+v: %v", w.Name, r.Input, home, err)
		}
		j.freed[in.Fence] = true
		return
	}
	isWarm := w.ID == home.worker && (home.isWarm || j.completed[home.fence]) && !j.freed[home.fence]
	isSameProcess := w.ID == home.worker && w.Incarnation == home.incarnation
	if t.Fence < home.fence || t.Fence == home.fence && !isSameProcess || j.freed[t.Fence] || t.KeyState == state.KeyWarm && !isWarm {
		j.t.Fatalf("%s gets %s as %s with the fence %d, but it was at %+v", w.Name, r.Sticky.ID.Name(), t.KeyState, t.Fence, home)
	}
	j.homes[r.Sticky.ID] = keyHome{w.ID, w.Incarnation, t.Fence, t.KeyState == state.KeyWarm}
}

// judgeOrder checks that a run with a limit of 1 doesn't overtake an older run of its key. Children and replays may.
func (j *keyJudge) judgeOrder(r *state.Run, t *state.TaskRun) {
	v := j.m.Peek()
	if v.MustVersion(r.Version).Name != "turn" || t.Attempt > 0 || r.ParentTaskRun != "" || j.replayed[r.ID] {
		return
	}
	for _, stage := range []state.KeyStage{state.KeyDeferred, state.KeyReady, state.KeyStaying} {
		for older := range v.KeyRuns(r.Sticky.ID, stage) {
			if older.Version == r.Version && older.Seq < r.Seq && !j.replayed[older.ID] {
				j.t.Fatalf("%s overtakes %s", j.nameOf(string(r.ID)), j.nameOf(string(older.ID)))
			}
		}
	}
}

// randomLine returns a command of a scenario, or an empty string if it has reported about a task run itself.
func (j *keyJudge) randomLine(random *rand.Rand, runs *[]string) string {
	pick := func(words ...string) string { return words[random.IntN(len(words))] }
	v, worker, key := j.m.Peek(), pick(disturbedWorkers...), "c/"+pick("1", "2", "3", "4", "5", "6", "7")
	var held []*state.TaskRun
	for w := range v.Workers() {
		held = slices.AppendSeq(held, v.Assignments(w.ID))
	}
	switch n := random.IntN(20); {
	case n < 6:
		parent := j.task(pick(*runs...) + ".a")
		*runs = append(*runs, fmt.Sprint("run", len(*runs)))
		line := fmt.Sprintf("trigger %s %s sticky=%s on-lost=%s %s", (*runs)[len(*runs)-1], pick("say", "turn", "pair", "soft", "newest"), key,
			pick("wait", "fail", "repin", "restart"), pick("", "", "", "", "release"))
		if n < 2 && parent.Status.Held() {
			line += fmt.Sprintf(" parent=%s.a key=%d", j.nameOf(string(parent.Run)), len(*runs))
		}
		return line
	case n < 13 && len(held) > 0:
		t, verb := held[random.IntN(len(held))], pick("completed", "completed", "completed", "started", "failed")
		j.completed[t.Fence] = j.completed[t.Fence] || verb == "completed"
		j.t.Log(verb, j.nameOf(string(t.Run)), v.Task(t).Name)
		j.apply(reportCommand(verb, string(t.ID), t.Attempt, ""))
		return ""
	case n < 16:
		return pick("attach "+worker, "resume "+worker, "let-go turn", "sleep "+pick("1s", "8s", "20s"))
	}
	return pick("lose "+worker, "detach "+worker, "pause "+worker, "drain "+worker, "drain "+worker+" 5s", "leave "+worker, "hold turn",
		"drain-keys "+worker+" KEEP", "drain-keys "+worker+" UNTIL_IDLE", "hand-over "+worker,
		"release-key "+key, "cancel "+pick(*runs...), "replay "+pick(*runs...),
		"lose "+worker+"\n"+j.workerLine(worker, pick("g", "g", "h")))
}

func (j *keyJudge) workerLine(name, generation string) string {
	options := map[string]string{"one": "max=2,idle=15s,free=forget", "two": "max=2,idle=15s,age=30s,free=forget", "three": "max=2,idle=15s"}[name]
	line := fmt.Sprintf("worker %s 2 %s keys.c=%s incarnation=%s", name, j.allWorkflows(), options, j.nextID())
	if name != "two" {
		line += " identity=" + name + " generation=" + generation
	}
	return line
}

// Random commands disturb the keys of three workers. Afterwards, all runs must end without a timeout, and all keys leave.
func TestStickyKeysUnderRandomCommands(t *testing.T) {
	for seed := range *keySeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { playRandomKeyScenario(t, seed) })
	}
}

func playRandomKeyScenario(t *testing.T, seed uint64) {
	t.Helper()
	j := &keyJudge{
		scenarioPlayer: &scenarioPlayer{testCluster: newTestCluster(t)},
		seen:           map[string]bool{}, homes: map[state.KeyID]keyHome{}, freed: map[int64]bool{}, completed: map[int64]bool{},
		replayed: map[state.RunID]bool{},
	}
	j.playText(chatWorkflows + "workflow w NONE a\nworkflow soft SOFT a b<a c<a f:onfailure\nworkflow newest NONE a:runlimit=2/keep-newest f:onfailure")
	for _, name := range disturbedWorkers {
		j.playText(j.workerLine(name, "g"))
	}
	j.playText("trigger run0 say sticky=c/1")
	random, runs := rand.New(rand.NewPCG(seed, 0)), []string{"run0"}
	for range 150 {
		j.judgeAssignments()
		for line := range strings.Lines(j.randomLine(random, &runs)) {
			t.Log(line)
			if name, ok := strings.CutPrefix(line, "replay "); ok {
				j.replayed[state.RunID(j.id(name))] = true
			}
			j.playText(line)
			j.judgeAssignments()
		}
	}
	j.playText("let-go turn")
	j.finishRuns(15e9)
	for range 5 {
		j.playText("sleep 15s")
		j.finishRuns(15e9)
	}
	if left := j.m.Peek().CountStickyKeys(); left > 0 {
		t.Errorf("%d keys are left", left)
	}
	j.restore()
}

// Tasks call children with any key, and end only after them. Keys close and workers restart meanwhile, but time stands
// still, so no timeout can end a cycle of waits.
func TestParentsAndChildrenWithKeysDontDeadlock(t *testing.T) {
	for seed := range *keySeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { playCallsBetweenKeys(t, seed, true) })
		t.Run(fmt.Sprint("few slots, seed ", seed), func(t *testing.T) { playCallsBetweenKeys(t, seed, false) })
	}
}

// If calls aren't nested, parents and children have different spaces, and there is little room for tasks and keys.
func playCallsBetweenKeys(t *testing.T, seed uint64, isNested bool) {
	t.Helper()
	room, parentSpace := "100 keys.c=free=forget", "c/"
	if !isNested {
		room, parentSpace = "2 keys.c=free=forget,max=2", "room/"
	}
	p, random := &scenarioPlayer{testCluster: newTestCluster(t)}, rand.New(rand.NewPCG(seed, 0))
	pick := func(words ...string) string { return words[random.IntN(len(words))] }
	play := func(line string) {
		t.Log(line)
		p.playText(line)
	}
	restartDrainedWorkers := func() {
		for _, name := range disturbedWorkers {
			if p.names[name] == "" || p.worker(name).Drained {
				play(fmt.Sprintf("worker %s %s say each forget identity=%[1]s generation=g incarnation=%[3]s", name, room, p.nextID()))
				play("resume " + name)
			}
		}
	}
	// taskRunsThatCanEnd returns the task runs on workers that have no unfinished child.
	taskRunsThatCanEnd := func() (out []*state.TaskRun) {
		v, waits := p.m.Peek(), map[state.TaskRunID]bool{}
		for r := range v.Runs(false) {
			waits[r.ParentTaskRun] = waits[r.ParentTaskRun] || !r.Status.Final()
		}
		for w := range v.Workers() {
			out = slices.AppendSeq(out, v.Assignments(w.ID))
		}
		return slices.DeleteFunc(out, func(t *state.TaskRun) bool { return waits[t.ID] })
	}
	p.playText(chatWorkflows)
	restartDrainedWorkers()
	for i := range 80 {
		number, free := pick("1", "2", "3", "4", "5", "6", "7"), taskRunsThatCanEnd()
		key, child := "c/"+number, "say"
		if !isNested {
			child = "each"
		}
		switch n := random.IntN(12); {
		case n < 2 || len(free) == 0:
			play(fmt.Sprintf("trigger run%d say %s", i, pick("sticky="+parentSpace+number, "sticky="+parentSpace+number, "")))
			if !isNested {
				play(fmt.Sprintf("trigger direct%d each sticky=%s", i, key))
			}
		case n < 6:
			if r := p.m.Peek().MustRun(free[random.IntN(len(free))].Run); !r.Cleanup && (isNested || !r.UsesKey() || r.Sticky.ID.Space() != "c") {
				play(fmt.Sprintf("trigger run%d %s sticky=%s parent=%s.a key=%[1]d", i, child, key, p.nameOf(string(r.ID))))
			}
		case n < 9:
			task := free[random.IntN(len(free))]
			t.Log("complete", p.nameOf(string(task.Run)))
			p.apply(reportCommand("completed", string(task.ID), task.Attempt, ""))
		default:
			play(pick("release-key "+key, "release-key "+key, "drain "+pick(disturbedWorkers...), "drain-keys "+pick(disturbedWorkers...)+" KEEP"))
		}
		if random.IntN(5) == 0 {
			restartDrainedWorkers()
		}
	}
	for p.m.Peek().Counts().LiveRuns > 0 {
		restartDrainedWorkers()
		free := taskRunsThatCanEnd()
		if len(free) == 0 {
			t.Fatal("the runs wait for each other: ", p.describeWaits())
		}
		p.apply(reportCommand("completed", string(free[0].ID), free[0].Attempt, ""))
	}
}
