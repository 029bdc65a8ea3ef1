package fsm_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

const callOfFolder = "\ntrigger r c.a sticky=c/1\n"

func TestKeyReturnsToItsDisk(t *testing.T) {
	const isHome = "\n? r.a => ASSIGNED attempt=0 on one FOLDER_DISK"
	for _, folder := range []string{"hard", "soft/40s"} {
		t.Run(folder, func(t *testing.T) {
			playWithRestores(t, keyWithFolder(folder), []scenario{
				{"after it has left its worker", callOfFolder + isHome},
				{"unlike a new key", "trigger r c.a sticky=c/2\n? gets r.a => two ..."},
				{"after parking", "park c/1" + callOfFolder + "load c/1" + isHome},
				{"after a pause of its worker", "pause one" + callOfFolder + "? why r.a => WAITING_FOR_DISK/...BUSY...\nsleep 39s\nresume one" + isHome},
				{"at a new worker", "lose one" + callOfFolder + "sleep 39s" + diskWorker("three", "a", folder) + "? gets r.a => three ..."},
				{"at its second worker", diskWorker("three", "a", folder) + "pause one" + callOfFolder + "? gets r.a => three ..."},
				{"although a key must be evicted", "lose one" + strings.Replace(diskWorker("three", "a", folder), "state=memory", "state=memory,max=1", 1) + `
					pause two
					trigger other c.a sticky=c/2
					complete other.a
					resume two` + callOfFolder + "free c/2\n? gets r.a => three ..."},
				{"without delaying other keys", "lose one" + callOfFolder + "trigger other c.a sticky=c/2\n? gets other.a => two ..."},
				{"with its calls in order", "pause one" + callOfFolder + "trigger s c.a sticky=c/1\nresume one" + isHome + "\ncomplete r.a\n? gets s.a => one warm..."},
				{"unless the key is deleted", "lose one" + callOfFolder + "delete-key c/1\n? gets r.a => two ..."},
				{"unless the disk is forgotten", "lose one" + callOfFolder + "forget-disk a\n? result => 1 false\n? gets r.a => two ...\n? folder c/1 => none"},
				{"unless its folder is forgotten", "pause one" + callOfFolder + "forget-disk a c/1\n? gets r.a => two ...\n? disk a => hard=0 soft=0 deleted=[] ..."},
				{"and not to its worker with another disk", "lose one" + diskWorker("old", "a", folder, "identity=i") + callOfFolder + "complete r.a\nlose old" +
					diskWorker("old", "c", folder, "identity=i") + "trigger s c.a sticky=c/1\n? s.a => QUEUED attempt=0"},
			})
		})
	}
}

func TestAssignmentToAnotherDiskIsRefused(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(keyWithFolder("hard") + "pause one" + callOfFolder)
	p.apply(fsm.NewAssign(p.task("r.a"), p.worker("two"), "", false))
	p.playText("? refusal => ...OTHER_DISK...")
}

func TestSoftKeyLeavesItsDiskAfterItsWait(t *testing.T) {
	const s = time.Second
	moves := func(name string, wait time.Duration, script string) deadlineCase {
		arrange := func(p *scenarioPlayer) time.Duration {
			p.playText(keyWithFolder("soft/40s") + "sleep 1s\n" + script)
			return wait
		}
		return deadlineCase{name, arrange, "r.a", "QUEUED ...", "ASSIGNED ... on two LEAST_LOADED"}
	}
	checkDeadlines(t, []deadlineCase{
		moves("from the call", 40*s, "pause one\nsleep 7s"+callOfFolder),
		moves("from the loss of the last worker", 33*s, "lose one\nsleep 7s"+callOfFolder),
		moves("from the call, if the loss is later", 33*s, "pause one"+callOfFolder+"sleep 7s\nlose one"),
		moves("from the call, if a worker has returned", 35*s, "lose one\nsleep 30s"+callOfFolder+"sleep 5s\npause one\nattach one"),
		moves("from the loss, if the call was running", 40*s, callOfFolder+"start r.a\nsleep 1m\nlose one"),
		moves("from the first call, although it has ended", 30*s, "pause one\ntrigger gone c.a sticky=c/1\nsleep 9s"+callOfFolder+"sleep 1s\ncancel gone"),
		moves("from the end of a drain, although the call is older", 40*s, `
			trigger slow c.a sticky=c/1
			start slow.a`+callOfFolder+"sleep 1m\nhand-over one\ncomplete slow.a\nfree c/1"),
	})
	movesAfterSilence := func(name string, wait time.Duration, script string) deadlineCase {
		c := moves(name, wait, script)
		arrange := c.arrange
		c.arrange = func(p *scenarioPlayer) time.Duration {
			wait, w := arrange(p), p.worker("one")
			p.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
				WorkerId: string(w.ID), Epoch: w.Lease.Epoch, Session: string(w.Lease.Session), SilentMs: 15_000,
			}}})
			return wait
		}
		return c
	}
	checkDeadlines(t, []deadlineCase{
		movesAfterSilence("from the start of a silence, if the worker has the call", 25*s, callOfFolder+"sleep 15s"),
		movesAfterSilence("from the start of a silence, if the call is queued", 25*s, "pause one\nsleep 10s"+callOfFolder+"sleep 5s"),
		movesAfterSilence("from the later stop of another worker", 39*s, callOfFolder+diskWorker("three", "a", "soft/40s")+"sleep 14s\ndrain three\nsleep 1s"),
	})
	playWithRestores(t, keyWithFolder("soft/40s"), []scenario{
		{"later calls don't wait", "sleep 1s\nlose one\nsleep 40s" + callOfFolder + "? gets r.a => two ..."},
		{"the reason names the disk", "sleep 1s\nlose one\nsleep 10s" + callOfFolder + "? why r.a => WAITING_FOR_DISK/SOFT(c/1, a, 30s, one, 10s)"},
	})
	playWithRestores(t, keyWithFolder("soft/0s"), []scenario{
		{"without a wait, the disk is still preferred", callOfFolder + "? gets r.a => one ..."},
		{"without a wait, the key leaves at once", "pause one" + callOfFolder + "? gets r.a => two ..."},
	})
}

func TestHardKeyWaitsForItsDisk(t *testing.T) {
	playWithRestores(t, keyWithFolder("hard")+"lose one"+callOfFolder, []scenario{
		{"until the timeout of its call", "sleep 4m\n? why r.a => WAITING_FOR_DISK(c/1, a, 0s, one, 4m0s)\nsleep 1m\n? error r.a => ...WAITING_FOR_DISK..."},
		{"although the worker's record is gone", "sleep 2h\ntrigger s c.a sticky=c/1\n? s.a => QUEUED attempt=0" + diskWorker("three", "a", "hard") + "? gets s.a => three ..."},
	})
}

// The leader starts only some timers while earlier ones wait for a worker. Keys of a lost disk must not fill that window.
func TestKeyOfALostDiskDoesNotCompeteForWorkers(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(keyWithFolder("hard") + "no-scheduler" + callOfFolder)
	if fsm.RunWaitingForWorker(p.m.Peek(), testKeyID("c/1")) == nil {
		t.Error("the key doesn't compete, although its disk has a worker")
	}
	if p.playText("lose one"); fsm.RunWaitingForWorker(p.m.Peek(), testKeyID("c/1")) != nil {
		t.Error("the key competes, although its disk has no worker")
	}
}

func TestForgettingADisk(t *testing.T) {
	playWithRestores(t, keyWithFolder("hard"), []scenario{
		{"is refused while it has a worker", "forget-disk a\n? refusal => CONFLICT ...\n? folder c/1 => x ..."},
		{"needs a known disk", "forget-disk z\n? refusal => NOT_FOUND ..."},
		{"needs the disk of the key", "forget-disk b c/1\n? refusal => NOT_FOUND ...\n? folder c/1 => x ..."},
		{"is audited", "lose one\nforget-disk a\n? audit => ...ops disk forget a 1 keys..."},
		{"includes parked keys", "park c/1\nlose one\nforget-disk a" + callOfFolder + "load c/1\n? gets r.a => two ..."},
		{"lasts when it returns", "lose one\nforget-disk a\nattach one\n? folder c/1 => none\n? disk a => hard=0 ...\ndelete-key c/1\n? disk a => hard=0 soft=0 deleted=[] ..."},
		{"replaces the instances of a worker that returns", callOfFolder + "complete r.a\nlose one\nforget-disk a\nattach one\ntrigger s c.a sticky=c/1\n? instance s.a => 3 new=true"},
		{"works for one parked key", "park c/1\nforget-disk a c/1\n? folder c/1 => none\n? disk a => hard=0 soft=0 deleted=[] ..."},
		{"starts the running call of one key again", callOfFolder + "forget-disk a c/1\ncomplete r.a\n? r.a => ASSIGNED attempt=1..."},
	})
}

func TestUnusedDisksAreRemoved(t *testing.T) {
	newDisk := diskWorker("new", "n", "hard")
	playWithRestores(t, keyWithFolder("hard"), []scenario{
		{"without workers and keys", "lose two" + newDisk + "? disk b => none"},
		{"not with a worker", newDisk + "? disk b => hard=0 ..."},
		{"not with a key", "lose one\nsleep 1000h" + newDisk + "? disk a => hard=1 ..."},
		{"not with a deleted folder", "lose one\ndelete-key c/1\nsleep 719h" + newDisk + "? disk a => ...[x]..."},
		{"with a deleted folder after a month", "lose one\ndelete-key c/1\nsleep 720h1s" + newDisk + "? disk a => none"},
	})
}

func TestFolderHomeSurvivesARestoreIntoAnotherCluster(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(keyWithFolder("hard"))
	home := p.m.Peek().FolderHome(testTenant)
	p.m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "other", Era: 7})
	p.m.ApplyCommands([]fsm.Command{{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: testTenant, WorkerId: p.nextID(), Disk: "n"}}}})
	if _, ok := p.m.Peek().Disk(testTenant, "n"); !ok || home == "" || p.m.Peek().FolderHome(testTenant) != home {
		t.Errorf("got the home %q after the restore, and %q before; the new disk exists: %t", p.m.Peek().FolderHome(testTenant), home, ok)
	}
}

// busyDisk is like keyWithFolder, but the call busy of another key takes the only slot of the disk a.
func busyDisk(folder string) string {
	return keyWithFolder(folder) + "lose one\npause two" + strings.Replace(diskWorker("three", "a", folder), " 5 ", " 1 ", 1) +
		"trigger busy c.a sticky=c/2\nstart busy.a\nresume two\nsleep 1s\n"
}

func TestSoftWaitWithOtherWaits(t *testing.T) {
	const staysFor40s = "\nsleep 39s\n? r.a => QUEUED attempt=0\nsleep 1s\n? gets r.a => two ..."
	playWithRestores(t, busyDisk("soft/40s"), []scenario{
		{"begins after the pause of its method", "hold c.a" + callOfFolder + "sleep 1m\nlet-go c.a" + staysFor40s},
		{"doesn't count from a paused call", "hold c.b\ntrigger held c.b sticky=c/1\nsleep 1m" + callOfFolder + staysFor40s},
		{"isn't extended by the end of a pause", "hold c.b" + callOfFolder + "trigger held c.b sticky=c/1\nsleep 30s\nlet-go c.b\nsleep 10s\n? gets r.a => two ..."},
		{"ends for a SOFT workflow", "workflow flow SOFT a\nworker other 1 flow\ntrigger r flow sticky=c/1" + strings.Replace(staysFor40s, "two", "other", 1)},
	})
}

func TestAncestorOnTheDiskLendsItsSlot(t *testing.T) {
	const calls = "trigger between c.a sticky=c/3 parent=busy.a\n? gets between.a => two ...\nstart between.a\ntrigger r c.a sticky=c/1 parent=between.a\n"
	playWithRestores(t, busyDisk("hard"), []scenario{
		{"to the call", calls + "? gets r.a => three ..."},
		{"not to the call of another task", "trigger other c.a sticky=c/3\nstart other.a\ntrigger r c.a sticky=c/1 parent=other.a\n? r.a => QUEUED attempt=0"},
	})
	playWithRestores(t, strings.ReplaceAll(busyDisk("hard"), "state=memory", "state=memory,max=2"), []scenario{
		{"to the free run that makes room", `
			complete busy.a
			pause two
			trigger top c.a sticky=c/4
			start top.a
			resume two
			` + strings.Replace(calls, "busy", "top", 1) + "free c/2\n? gets r.a => three ..."},
	})
}

func TestCallThatHasWaitedForItsDiskIsReplayed(t *testing.T) {
	playWithRestores(t, keyWithFolder("hard")+"lose one"+callOfFolder+"sleep 5m\n", []scenario{
		{"and waits again", "replay r\n? why r.a => WAITING_FOR_DISK(...\nattach one\n? gets r.a => one ..."},
		{"after its disk was forgotten", "forget-disk a\nreplay r\n? gets r.a => two ..."},
	})
}

func TestWorkerWithAFullDiskDeclinesAKey(t *testing.T) {
	const stays = "\n? result => ... false\n? first.a => RUNNING attempt=0..."
	playWithRestores(t, firstLoad("hard"), []scenario{
		{"that came before the report", "disk-space one BYTES\npause one" + diskWorker("two", "b", "hard") +
			"folder first.a DECLINE\n? result => ... true\n? gets first.a => two ..."},
		{"also after another report", "disk-space one BYTES\ndisk-space one INODES\nfolder first.a DECLINE\n? result => ... true"},
		{"only once", "disk-space one BYTES\nfolder first.a DECLINE\n? first.a => ASSIGNED attempt=1...\ndisk-space one INODES\n" +
			"folder first.a DECLINE\n? result => ... false\nfolder first.a CREATE x\n? folder c/1 => x on a ..."},
		{"not without a report", "folder first.a DECLINE" + stays},
		{"not after the shortage", "disk-space one BYTES\ndisk-space one NONE\nfolder first.a DECLINE" + stays},
		{"not with a folder", "folder first.a CREATE x\ndisk-space one BYTES\nfolder first.a DECLINE" + stays},
	})
	playWithRestores(t, keyWithFolder("soft/40s")+"disk-space one BYTES"+callOfFolder, []scenario{
		{"whose SOFT folder is gone", "? gets r.a => one ...\npause one\nfolder r.a DECLINE x\n? folder c/1 => none\n? gets r.a => two ..."},
	})
	playWithRestores(t, keyWithFolder("hard")+"disk-space one BYTES"+callOfFolder, []scenario{
		{"never with a HARD folder", "? gets r.a => one ...\nfolder r.a DECLINE x\n? refusal => CONFLICT ...\nfolder r.a KEEP x\n? refusal => none"},
	})
}

func TestOnlyNewsAboutDiskSpaceNeedALogEntry(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(firstLoad("hard"))
	expect := func(want bool, measured *limpetv1.DiskSpace) {
		t.Helper()
		if got := fsm.IsDiskSpaceNews(p.m.Peek(), p.worker("one"), measured); got != want {
			t.Errorf("%v is news: %t, want %t", measured, got, want)
		}
	}
	expect(true, nil)
	p.apply(reportDiskSpace(p.worker("one"), nil))
	expect(false, nil)
	expect(true, &limpetv1.DiskSpace{})
	p.apply(reportDiskSpace(p.worker("one"), &limpetv1.DiskSpace{FreeBytes: 1000}))
	expect(true, &limpetv1.DiskSpace{FreeBytes: 1000, Shortage: limpetv1.DiskSpace_QUOTA})
	p.playText("sleep 59s")
	expect(false, &limpetv1.DiskSpace{FreeBytes: 500})
	p.playText("sleep 1s")
	for free, want := range map[int64]bool{899: true, 900: false, 1100: false, 1101: true} {
		expect(want, &limpetv1.DiskSpace{FreeBytes: free})
	}
}

func TestWorkersOfOneDiskHaveTheirOwnMeasurements(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(firstLoad("hard") + diskWorker("two", "a", "hard") + diskWorker("old", "a", "hard") + diskWorker("other", "b", "hard"))
	p.apply(reportDiskSpace(p.worker("old"), nil))
	expect := func(script string, want ...string) {
		t.Helper()
		p.playText(script)
		for _, name := range []string{"two", "old", "other"} {
			if got := p.m.Peek().IsDiskFull(p.worker(name)); got != slices.Contains(want, name) {
				t.Errorf("%s: the disk of %s is full: %t, want the opposite", script, name, got)
			}
		}
	}
	expect("disk-space one UNWRITABLE", "two", "old")
	expect("disk-space two NONE", "old")
	expect("lose one")
}

// The end of a wait for a disk is a deadline of the call too.
func TestRemovedMethodHasItsFullWaitAtALostDisk(t *testing.T) {
	checkDeadlines(t, []deadlineCase{{"after the wait for the disk", func(p *scenarioPlayer) time.Duration {
		p.playText(firstLoad("soft/40s") + "folder first.a CREATE x\ncomplete first.a\nrelease-key c/1\nfree c/1" +
			strings.Replace(diskWorker("two", "b", "soft/40s"), " c.a ", " ", 1) + "lose one\nsleep 39s" + callOfFolder)
		return 2 * time.Second
	}, "r.a", "QUEUED ...", "FAILED ..."}})
}
