package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// playFolder plays the commands of scenarios about folders. It returns false for other verbs. A worker takes disk-id=ID, and its class
// takes the words hard, soft/WAIT and expires/KEEP.
//
//	folder RUN.TASK KEEP|DROP|CREATE|DECLINE ID | folder RUN.TASK WAIT [HOLDER]   with the worker and the fence of the latest attempt
//	removed DISK ID | forget-disk DISK [SPACE/KEY] | disk-space WORKER SHORTAGE
//	? folder SPACE/KEY | ? disk DISK | ? delay RUN.TASK
func (p *scenarioPlayer) playFolder(verb string, args []string) bool {
	p.t.Helper()
	switch verb {
	case "folder":
		p.apply(p.putFolder(args[0], args[1], strings.Join(args[2:], " ")))
	case "disk-space":
		p.apply(reportDiskSpace(p.worker(args[0]), &limpetv1.DiskSpace{Shortage: limpetv1.DiskSpace_Shortage(limpetv1.DiskSpace_Shortage_value[args[1]])}))
	case "removed":
		p.apply(confirmRemovedFolders(args[0], args[1:]...))
	case "forget-disk":
		p.apply(p.withHeads(forgetDisk(args[0], strings.Join(args[1:], ""))))
	default:
		return false
	}
	return true
}

func (p *scenarioPlayer) putFolder(task, operation, text string) fsm.Command {
	t := p.task(task)
	key, w := p.m.Peek().MustRun(t.Run).Sticky.ID, p.m.Peek().MustWorker(t.Worker)
	change := &limpetv1.FolderChange{Operation: limpetv1.FolderChange_Operation(limpetv1.FolderChange_Operation_value[operation]), FolderId: text, Holder: text}
	return &limpetv1.Command{Kind: &limpetv1.Command_PutFolder{PutFolder: &limpetv1.PutFolder{
		TenantId: testTenant, WorkerId: string(w.ID), Space: key.Space(), Key: key.Key(), Fence: t.Fence, Change: change, Token: w.Token, Incarnation: w.Incarnation,
	}}}
}

func reportDiskSpace(w *state.Worker, measured *limpetv1.DiskSpace) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ReportDiskSpace{ReportDiskSpace: &limpetv1.ReportDiskSpace{
		TenantId: testTenant, WorkerId: string(w.ID), DiskSpace: measured, Token: w.Token, Incarnation: w.Incarnation,
	}}}
}

func confirmRemovedFolders(disk string, ids ...string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ConfirmRemovedFolders{ConfirmRemovedFolders: &limpetv1.ConfirmRemovedFolders{
		TenantId: testTenant, Disk: disk, FolderIds: ids,
	}}}
}

func forgetDisk(disk, name string) fsm.Command {
	space, key, _ := strings.Cut(name, "/")
	return &limpetv1.Command{Kind: &limpetv1.Command_ForgetDisk{ForgetDisk: &limpetv1.ForgetDisk{
		TenantId: testTenant, Disk: disk, Actor: "ops", Space: space, Key: key,
	}}}
}

// parseFolderOptions returns the folder that the words of a class describe, or nil.
func (p *scenarioPlayer) parseFolderOptions(words []string) (f *limpetv1.FolderOptions) {
	for _, word := range words {
		switch name, value, _ := strings.Cut(word, "/"); name {
		case "hard":
			f = &limpetv1.FolderOptions{Hard: true}
		case "soft":
			f = &limpetv1.FolderOptions{WaitMs: parseDuration(p.t, value).Milliseconds()}
		case "expires":
			f.KeepMs = parseDuration(p.t, value).Milliseconds()
		}
	}
	return f
}

func (p *scenarioPlayer) answerFolderQuery(args []string) string {
	v := p.m.Peek()
	switch args[0] {
	case "folder":
		k, _ := p.keys().Get(testKeyID(args[1]))
		if f := v.FolderOf(k); f != nil {
			return fmt.Sprintf("%s on %s fence=%d hard=%t", f.ID, f.Disk, f.Fence, f.IsHard)
		}
	case "disk":
		if d, ok := v.Disk(testTenant, args[1]); ok {
			return fmt.Sprintf("hard=%d soft=%d deleted=%v lost=%t", d.HardKeys, d.SoftKeys, slices.Collect(v.DeletedFolders(testTenant, d.ID)), d.LostAt != 0)
		}
	case "delay":
		if why := fsm.DelayOfRunningCall(v, p.task(args[1])); why != nil {
			return describeReason(why)
		}
	}
	return "none"
}

// diskWorker returns the line that starts a worker of the stored class c.
func diskWorker(name, disk, folder string, more ...string) string {
	return fmt.Sprintf("\nworker %s 5%s disk-id=%s class.c=0,%s %s\n", name, strings.TrimSuffix(storedWorker, "\n"), disk, folder, strings.Join(more, " "))
}

// firstLoad leaves the first call of c/1 running on the worker one, which has the disk a.
func firstLoad(folder string) string {
	return storedMethods + diskWorker("one", "a", folder) + "trigger first c.a sticky=c/1\nstart first.a\n"
}

// keyWithFolder leaves c/1 without a worker, and with the folder x on the disk a. The scheduler would prefer the worker two.
func keyWithFolder(folder string) string {
	return firstLoad(folder) + "folder first.a CREATE x\ncomplete first.a\nrelease-key c/1\nfree c/1" + diskWorker("two", "b", folder)
}

func TestFirstLoadOfAFolder(t *testing.T) {
	playWithRestores(t, firstLoad("hard,expires/1h"), []scenario{
		{"stores the key", `
			? place c/1 => none
			folder first.a CREATE x
			? folder c/1 => x on a fence=1 hard=true
			? disk a => hard=1 soft=0 deleted=[] lost=false
			complete first.a
			? place c/1 => resident`},
		{"counts once", "folder first.a CREATE x\nfolder first.a CREATE x\n? refusal => none\n? disk a => hard=1 ..."},
		{"never replaces a folder", "folder first.a CREATE x\nfolder first.a CREATE y\n? refusal => CONFLICT ...\n? folder c/1 => x ..."},
		{"stays after a failed call", "folder first.a CREATE x\nfail first.a\n? folder c/1 => x ..."},
		{"expires without a commit", "folder first.a CREATE x\ncancel first\nsleep 59m\n? folder c/1 => x ...\nsleep 1m\n? disk a => hard=0 soft=0 deleted=[x]..."},
		{"counts after its call has ended", "cancel first\nfolder first.a CREATE x\n? folder c/1 => x ..."},
		{"binds no key while it runs", diskWorker("two", "b", "hard") + "lose one\n? gets first.a => two cold..."},
		{"doesn't count at a lost worker", "lose one\nfolder first.a CREATE x\n? result => ... true\n? folder c/1 => none"},
		{"starts again if the key is deleted meanwhile", `
			import c/1 n=1
			delete-key c/1
			folder first.a CREATE x
			? folder c/1 => none
			? first.a => ASSIGNED attempt=1...
			? instance first.a => 3 new=true`},
		{"names the holder of the lock", "folder first.a WAIT process 7\n? delay first.a => FOLDER_LOCKED...\nfolder first.a CREATE x\n? delay first.a => none"},
	})
}

func TestLaterLoadOfAFolder(t *testing.T) {
	const call = "trigger r c.a sticky=c/1\n"
	playWithRestores(t, keyWithFolder("soft/40s")+call, []scenario{
		{"raises the fence", "folder r.a KEEP x\n? folder c/1 => x on a fence=2 hard=false\n? disk a => hard=0 soft=1 ..."},
		{"needs the current folder", "folder r.a KEEP y\n? refusal => CONFLICT ...\n? folder c/1 => x on a fence=1 ..."},
		{"can't come from an earlier instance", "folder first.a DROP x\n? result => ... true\n? folder c/1 => x ...\n? r.a => ASSIGNED attempt=0..."},
		{"gives up a missing folder", "folder r.a DROP x\n? folder c/1 => none\n? disk a => hard=0 soft=0 deleted=[]..."},
		{"keeps the state without the folder", "commit r.a n=1\ntrigger s c.a sticky=c/1\nfolder s.a DROP x\n? state c/1 => n=1"},
		{"ignores a late DROP", "folder r.a DROP x\nfolder r.a CREATE y\nfolder r.a DROP x\n? folder c/1 => y ..."},
		{"takes the class's new options", "lose one" + diskWorker("three", "a", "hard") + "folder r.a KEEP x\n? disk a => hard=1 soft=0 ..."},
	})
	playWithRestores(t, keyWithFolder("hard")+call, []scenario{
		{"can't give up a HARD folder", "folder r.a DROP x\n? refusal => CONFLICT ...\n? folder c/1 => x ..."},
	})
}

func TestEndOfAFolder(t *testing.T) {
	const isDeleted, isKept = "\n? folder c/1 => none\n? disk a => hard=0 soft=0 deleted=[x] ...", "\n? folder c/1 => x ...\n? disk a => hard=1 soft=0 deleted=[] ..."
	const call = "trigger r c.a sticky=c/1\nfolder r.a KEEP x\n"
	playWithRestores(t, keyWithFolder("hard"), []scenario{
		{"by a deletion", "delete-key c/1" + isDeleted + "\nremoved b x\n? disk a => ...[x]...\nremoved a x y\n? disk a => hard=0 soft=0 deleted=[] ..."},
		{"by the deletion of a parked key", "park c/1\ndelete-key c/1" + isDeleted},
		{"by destroy", call + "commit r.a destroy" + isDeleted},
		{"by destroy with a new state", call + "commit r.a destroy n=1" + isDeleted},
		{"by the expiry", call + "commit r.a keep=1h\nsleep 1h" + isDeleted},
		{"by the expiry of a parked key", call + "commit r.a keep=1h\nrelease-key c/1\nfree c/1\npark c/1\nsleep 1h\nload c/1" + isDeleted},
		{"starts the running call again", call + "delete-key c/1\ncommit r.a n=1\n? place c/1 => none\n? r.a => ASSIGNED attempt=1...\n? instance r.a => 4 new=true"},
		{"not by a commit", call + "commit r.a n=1" + isKept},
		{"not by parking", "park c/1\n? place c/1 => parked" + isKept},
		{"not by an import", "import c/1 replace n=1\n? state c/1 => n=1" + isKept},
		{"not by an import of a parked key", "park c/1\nimport c/1 replace n=1" + isKept},
		{"not by an import without data", "import c/1 replace" + isKept},
		{"not by an import without --replace", "import c/1 n=1\n? refusal => CONFLICT ..." + isKept},
		{"not by the last timer of a shared method", call + "commit r.a timer:t=a/1s\nsleep 1s\nname-timer c/1 t tick\ncommit tick.a shared\n? timers c/1 =>" + isKept},
	})
}

func TestCursorOfAKeyWithOnlyAFolder(t *testing.T) {
	const call = "trigger r c.a sticky=c/1\n"
	withoutCommit := firstLoad("soft/40s") + "folder first.a CREATE x\ncancel first\n"
	afterCommit := firstLoad("soft/40s") + "folder first.a CREATE x\ncommit first.a\n"
	for _, c := range []struct {
		name, script string
		isValid      bool
	}{
		{"ends with a deletion", "delete-key c/1", false},
		{"ends with destroy", call + "commit r.a destroy", false},
		{"outlasts a commit", call + "commit r.a n=1", true},
		{"outlasts the loss of the folder", call + "folder r.a DROP x", true},
		{"outlasts a new folder", call + "folder r.a DROP x\nfolder r.a CREATE y\ncommit r.a n=1", true},
		{"outlasts forgetting the folder", "forget-disk a c/1", true},
		{"ends with a deletion after the loss of the folder", call + "folder r.a DROP x\ndelete-key c/1", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, setup := range []string{withoutCommit, afterCommit} {
				p := &scenarioPlayer{testCluster: newTestCluster(t)}
				p.playText(setup)
				before := p.m.Peek().CursorOfState(testKeyID("c/1"))
				p.playText(c.script)
				if after := p.m.Peek().CursorOfState(testKeyID("c/1")); before.Precedes(after) != c.isValid {
					t.Errorf("the cursor %s leads to %s: %t, want the opposite, after:\n%s", before, after, !c.isValid, setup)
				}
			}
		})
	}
}

func TestNewsCountKeptAndNewFolders(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(firstLoad("soft/0s") + diskWorker("two", "b", "soft/0s") + "no-scheduler")
	expect := func(script string, want ...fsm.NewsKind) {
		t.Helper()
		p.playText(script)
		var got []fsm.NewsKind
		for _, n := range currentNews(p.m) {
			got = append(got, n.Kind)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got the news %v, want %v", script, got, want)
		}
	}
	expect("folder first.a CREATE x", fsm.FolderCreated)
	expect("folder first.a KEEP x")
	expect("renew-fence first.a 1\nfolder first.a KEEP x", fsm.FolderKept)
	expect("folder first.a DROP x", fsm.FolderMissing)
	expect("folder first.a CREATE y\nlose one\nassign first.a two\nfolder first.a DROP y", fsm.FolderMoved)
}

func TestPutFolderIsRefused(t *testing.T) {
	change := func(f func(*limpetv1.PutFolder)) func(fsm.Command) {
		return func(c fsm.Command) { f(c.GetPutFolder()) }
	}
	expectRefusals(t, firstLoad("hard"), func(p *scenarioPlayer) fsm.Command { return p.putFolder("first.a", "CREATE", "x") }, []refusalCase{
		{"another tenant", "", change(func(c *limpetv1.PutFolder) { c.TenantId = "other" }), "NOT_FOUND ..."},
		{"another process", "", change(func(c *limpetv1.PutFolder) { c.Incarnation = "other" }), "FENCED ..."},
		{"a class without a folder", "", change(func(c *limpetv1.PutFolder) { c.Space = "d" }), "INVALID ..."},
		{"no operation", "", change(func(c *limpetv1.PutFolder) { c.Change = nil }), "INVALID ..."},
	})
}

func TestFolderNeedsRoomInTheQuota(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
		TenantId: testTenant, Limits: &limpetv1.TenantLimits{StoredBytes: new(int64((&state.StoredKey{}).Cost()))},
	}}})
	p.playText(firstLoad("hard") + "folder first.a CREATE x\n? refusal => EXHAUSTED ...\n? disk a => hard=0 ...")
}
