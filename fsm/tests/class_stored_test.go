package fsm_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/callinput"
)

const (
	// oldMethods has the class c before it is stored. An old worker registers it whenever it starts.
	oldMethods = `
		workflow c.a NONE a:key=input.key;turns;timeout=1h
		workflow c.b NONE b:key=input.key;turns;timeout=1h
		workflow c-free NONE a:timeout=1h
	`
	oldWorker = " 5 c.a:a c.b:b c-free:a keys.c=free=c-free,state=memory\n"
	oldClass  = oldMethods + "worker old" + oldWorker
	newClass  = storedMethods + "worker new 5" + storedWorker

	unrecordedClass = `
		workflow c.a NONE a:key=input.key;turns;stored;unrecorded
		workflow c-free NONE a
		worker one 5 c.a c-free keys.c=free=c-free,state=memory
	`
	// parentOfTwoCalls leaves the failed run r, with the completed call done and the failed call bad.
	parentOfTwoCalls = `
		workflow w NONE a
		worker two 5 w
		trigger r w
		trigger done c.a sticky=c/1 parent=r.a key=done
		trigger bad c.a sticky=c/2 parent=r.a key=bad
		commit done.a n=1
		fail bad.a
		fail r.a
	`
	// durableParent leaves the run r, which waits for the call kid.
	durableParent = `
		workflow w NONE a:durable
		worker two 5 w
		sleep 1s
		trigger r w
		spawn r.a kid=c.a@c/1
	`
)

func TestDeployMakesAClassStored(t *testing.T) {
	playWithRestores(t, oldClass, []scenario{
		{"new calls leave the old worker", `
			trigger r c.a sticky=c/1` + newClass + `
			trigger s c.a sticky=c/1
			no-commit r.a
			? r => COMPLETED
			free c/1
			? gets s.a => new cold 2`},
		{"new calls wait for a new worker", storedMethods + `
			trigger r c.a sticky=c/1
			? r.a => QUEUED attempt=0`},
		{"a new worker commits an old call", `
			lose old
			trigger r c.a sticky=c/1` + newClass + `
			commit r.a n=1
			? state c/1 => n=1`},
		{"an old worker can't complete an old call of a stored key", `
			pause old
			trigger r c.a sticky=c/1` + storedMethods + `
			import c/1 n=1
			resume old
			no-commit r.a
			? error r.a => COMMIT_UNFIT/MISSING`},
		{"an old worker restarts beside a new one", newClass + oldMethods + `
			? is-stored c.a => true`},
		{"an old worker restarts while there are keys", storedMethods + "import c/1 n=1" + oldMethods + `
			? is-stored c.a => true
			trigger r c.a sticky=c/2
			? r.a => QUEUED attempt=0`},
		{"an old worker restarts before the new one connects", storedMethods + oldMethods + `
			lose old
			worker new 5` + storedWorker + `
			trigger r c.a sticky=c/1
			commit r.a n=1 timer:t=b/0s
			? is-stored c.b => true
			trigger s c.a sticky=c/1
			? refusal => none
			? timers c/1 => t running`},
		{"a rollback after the keys are deleted", newClass + `
			import c/1 n=1
			lose new
			delete-key c/1` + oldMethods + `
			trigger r c.a sticky=c/1
			no-commit r.a
			? r => COMPLETED`},
		{"a method that only old workers have", storedMethods + `
			workflow c.old NONE old:key=input.key;turns
			import c/1 n=1
			trigger r c.old sticky=c/2
			? refusal => CONFLICT name "c.old": METHOD_NOT_STORED(c)`},
		{"only methods can be stored", `
			workflow w NONE a:stored
			? refusal => ...STORED_WORKFLOW_UNFIT...
			workflow c.c NONE c:key=input.key;stored
			? refusal => ...STORED_WORKFLOW_UNFIT...`},
	})
}

func TestHistoryHasNoContentsOfUnrecordedRuns(t *testing.T) {
	p := newStoredPlayer(t, unrecordedClass)
	input := []byte(`{"key":"1","input":"secret"}`)
	for _, end := range []string{"completed", "failed"} {
		p.trigger(&limpetv1.RunSpec{
			RunId: p.id(end), Workflow: "c.a", Input: input, Metadata: []byte(`{"a":"secret"}`), Verdict: p.stickyKeyVerdict("c.a", "c/1", false),
		})
		p.applyAll(putLogs(&limpetv1.LogLine{TaskRunId: p.id(end), Message: "secret"}))
		p.playLines("trigger kid c.a sticky=c/2 parent=" + end + ".a key=secret")
		p.reportTaskRun(end, end+".a", 0, `{"result":"secret"}`)
		p.playLines("complete kid.a", "archive")
		for _, a := range p.history {
			if bytes.Contains(a.Encode(nil), []byte("secret")) || !a.Tasks[0].LacksContents() {
				t.Errorf("the history has the record %q", a.Encode(nil))
			}
		}
		r := p.history[len(p.history)-2].Run
		if !strings.EqualFold(r.Status.String(), end) || r.Sticky.ID != testKeyID("c/1") || !bytes.Equal(r.Input, callinput.Digest(p.id(end), input)) {
			t.Errorf("the %s call has the record %+v, want its status, its key and the digest of its input", end, r)
		}
	}
}

func TestHistoryHasTheInputOfUnrecordedFreeRun(t *testing.T) {
	p := newStoredPlayer(t, strings.Replace(unrecordedClass, "c-free NONE a", "c-free NONE a:unrecorded", 1))
	p.playLines("trigger r c.a sticky=c/1", "commit r.a n=1", "release-key c/1", "name-free c/1")
	p.applyAll(putLogs(&limpetv1.LogLine{TaskRunId: p.id("free"), Message: "secret"}))
	p.playLines("free c/1", "archive")
	i := slices.IndexFunc(p.history, func(a *state.Archived) bool { return a.Run.FreesKey() })
	if a := p.history[i]; !bytes.Contains(a.Run.Input, []byte(`"reason":"released"`)) || len(a.Logs) > 0 || !a.Tasks[0].LacksContents() {
		t.Errorf("the history has the record %q, want the input and no other contents", a.Encode(nil))
	}
}

func TestOldWorkerDoesNotMakeCallsRecorded(t *testing.T) {
	p := newStoredPlayer(t, oldClass+`
		trigger before c.a sticky=c/1
		workflow c.a NONE a:key=input.key;turns;unrecorded;label=gpu=yes;required
		trigger after c.a sticky=c/1`)
	v := p.m.Peek()
	if before, after := v.MustRun(state.RunID(p.id("before"))), v.MustRun(state.RunID(p.id("after"))); before.Unrecorded || !after.Unrecorded || before.Version != after.Version {
		t.Errorf("the runs are %+v and %+v, want the same version, and only the second one unrecorded", before, after)
	}
}

func TestWaitingCallBecomesUnrecordedWithItsMethod(t *testing.T) {
	p := newStoredPlayer(t, storedMethods+`
		trigger r c.a sticky=c/1
		workflow c.a NONE a:key=input.key;turns;stored;unrecorded
		worker one 5`+storedWorker)
	if r := p.m.Peek().MustRun(state.RunID(p.id("r"))); !r.Unrecorded {
		t.Errorf("the run %+v is recorded", r)
	}
}

func TestLaterRegistrationOfOlderCodeDoesNotMakeCallsRecorded(t *testing.T) {
	p := newStoredPlayer(t, storedMethods+`
		trigger early c.a sticky=c/1
		workflow c.a NONE a:key=input.key;turns;stored;unrecorded`+storedMethods+`
		worker new 5 class.c=0,unrecorded`+storedWorker+`
		trigger waiting c.a sticky=c/1
		worker old 5`+storedWorker+`
		drain new
		commit early.a n=1
		trigger rolledBack c.a sticky=c/2`)
	v := p.m.Peek()
	run := func(name string) *state.Run { return v.MustRun(state.RunID(p.id(name))) }
	for name, want := range map[string]bool{"early": true, "waiting": true, "rolledBack": false} {
		if got := run(name).Unrecorded; got != want {
			t.Errorf("%s: Unrecorded is %v, want %v", name, got, want)
		}
	}
	if b, _ := v.Binding(run("early").Sticky.ID); !v.MustRun(b.FreeRun).Unrecorded {
		t.Error("the free run is recorded")
	}
}

func TestDurableParentDoesNotRepeatACallWhoseResultIsGone(t *testing.T) {
	newStoredPlayer(t, unrecordedClass+durableParent+`
		fail r.a
		archive
		commit kid.a n=1
		archive
		retry r
		spawn r.a again=c.a@c/1
		? steps r.a => 1/1 run ... failed#1; at 1
		sleep 1s
		fail r.a
		retry r
		spawn r.a again=c.a@c/1
		? same kid again => true
		? steps r.a => 1/1 run ... failed#1; at 1`)
}

func TestStoredClassesWaitForTheirLevel(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, int32(feature.StoredClasses.Level()-1))}
	p.playText(oldMethods + `
		worker new 5 c.a:a c.a:a:stored
		trigger r c.a sticky=c/1
		no-commit r.a
		? r => COMPLETED
		trigger s c.a sticky=c/1
		commit s.a n=1
		? s => COMPLETED
		? state c/1 => none`)
	commit := reportCommand("completed", p.id("s"), 0, "")
	commit.GetReportCompleted().Commit = &limpetv1.Commit{}
	limit := putTenant(&limpetv1.PutTenant{Limits: &limpetv1.TenantLimits{StoredBytes: new(int64(0))}})
	for _, c := range []fsm.Command{commit, limit, importKeys(false), deleteKeys("c")} {
		if got := fsm.FeatureOf(c); got != feature.StoredClasses {
			t.Errorf("%v needs %v, want stored classes", c, got)
		}
	}
}
