package sim

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file adds a folder to the stored class of storedclass.go, with the calls of clients and operators. folderworker.go has
// the workers, volumes.go their directories, and folderkeys.go observes the cluster.

const (
	// folderWait is the option wait of a SOFT folder. It outlasts a quick restart, but many faults last longer.
	folderWait = 3 * time.Second
	// firstSeedWithFolders is higher than all seeds of random scenarios in testdata/bug-seeds.txt, whose scripts must not change.
	firstSeedWithFolders = 60
)

// folderPlans returns the scenarios with folders.
func folderPlans() []Named {
	const s, ms = time.Second, time.Millisecond
	duringFaults := func(strategy string) []Step {
		return []Step{
			{At: s, For: 24 * s, Operation: UseStoredClass},
			{At: s, For: 24 * s, Operation: UseFolders, Targets: []string{strategy}},
			{At: s, For: 24 * s, Operation: ParkOften},
			{At: s, For: 3 * s, Operation: KillDuringLoad},
			{At: 4 * s, For: 5 * s, Operation: RollBackVolume, Targets: []string{"w3"}},
			{At: 5 * s, For: 12 * s, Operation: WorkerFreeze, Targets: []string{"w1"}},
			{At: 7 * s, For: 2 * s, Operation: CrashLeader},
			{At: 12 * s, For: 500 * ms, Operation: WorkerHandOver, Targets: []string{"w3"}},
			{At: 15 * s, For: 5 * s, Operation: CloneVolume, Targets: []string{"w2", "w3"}},
			{At: 18 * s, For: 3 * s, Operation: KillDuringLoad},
			{At: 21 * s, Operation: LoseVolume, Targets: []string{"w3"}},
		}
	}
	afterRestore := func(strategy string) []Step {
		return []Step{
			{At: s, For: 18 * s, Operation: UseStoredClass},
			{At: s, For: 18 * s, Operation: UseFolders, Targets: []string{strategy}},
			{At: s, For: 18 * s, Operation: ParkOften},
			{At: 6 * s, For: 6 * s, Operation: Restore},
			{At: 6 * s, For: 5 * s, Operation: Drain, Targets: []string{"w3"}},
		}
	}
	onFullVolumes := func(strategy string) []Step {
		return []Step{
			{At: s, For: 24 * s, Operation: UseStoredClass},
			{At: s, For: 24 * s, Operation: UseFolders, Targets: []string{strategy}},
			{At: 4 * s, For: 10 * s, Operation: FillVolume, Targets: []string{"w1"}},
			{At: 7 * s, For: 2 * s, Operation: CrashLeader},
			{At: 10 * s, For: 11 * s, Operation: FillVolume, Targets: []string{"w3"}},
			{At: 12 * s, For: 3 * s, Operation: KillDuringLoad},
			{At: 17 * s, For: 500 * ms, Operation: WorkerHandOver, Targets: []string{"w1"}},
		}
	}
	return []Named{
		{"soft-folders-on-full-volumes", onFullVolumes(history.Soft)},
		{"hard-folders-on-full-volumes", onFullVolumes(history.Hard)},
		{"new-folders-avoid-a-full-volume", []Step{{At: s, For: 20 * s, Operation: ProbeFreeSpace, Targets: []string{history.Hard}}}},
		{"soft-folders-during-faults", duringFaults(history.Soft)},
		{"hard-folders-during-faults", duringFaults(history.Hard)},
		{"soft-folders-after-a-restore", afterRestore(history.Soft)},
		{"hard-folders-after-a-restore", afterRestore(history.Hard)},
		{"soft-keys-leave-a-lost-disk", []Step{{At: s, For: 10 * s, Operation: ProbeLostDisk, Targets: []string{history.Soft}}}},
		{"soft-keys-return-to-a-full-disk", []Step{{At: s, For: 20 * s, Operation: ProbeFullDisk, Targets: []string{history.Soft}}}},
	}
}

// addFolders declares a folder in half of the scenarios with a stored class, and adds faults of volumes. Older builds would
// refuse the workers.
func (d randomizer) addFolders(p *Plan) {
	if !p.storesClass() || p.Seed < firstSeedWithFolders || p.OldLevel != 0 || d.chance(0.5) {
		return
	}
	p.DeclareFolder([]string{history.Soft, history.Hard}[d.IntN(2)])
	p.Workers[1].SharesVolume = d.chance(0.6)
	p.Steps = append(p.Steps, Step{At: time.Second, For: p.Length - 2*time.Second, Operation: UseFolders})
	for _, op := range []Operation{KillDuringLoad, RollBackVolume, CloneVolume, LoseVolume, FillVolume} {
		s := Step{At: d.randomDuration(2*time.Second, p.Length-7*time.Second), For: d.randomDuration(time.Second, 6*time.Second), Operation: op}
		if s.Targets = []string{d.randomWorker(p), d.randomWorker(p)}; d.chance(0.5) {
			p.Steps = append(p.Steps, s)
		}
	}
}

// DeclareFolder declares a folder with the strategy [history.Soft] or [history.Hard]. The first two workers share a volume.
func (p *Plan) DeclareFolder(strategy string) {
	for i := range p.Workers {
		p.Workers[i].Folder, p.Workers[i].SharesVolume = strategy, i == 1
	}
}

func (p *Plan) hasFolders() bool { return len(p.Workers) > 0 && p.Workers[0].Folder != "" }

// useFolders calls and releases keys for the given time, so that they often get new instances. An operator forgets some folders and disks.
func (w *world) useFolders(host string, length time.Duration) {
	for end := time.Now().Add(length); time.Now().Before(end) && sleep(w.ctx, w.drawDurationBetween(0, 500*time.Millisecond)) == nil; {
		if !w.isClassStored.Load() {
			continue
		}
		w.background.Go(func() {
			switch key, n := allStoredKeys()[w.randomIndex(len(allStoredKeys()))], w.randomIndex(20); {
			case n < 8:
				w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: sayMethod}, classInput{Key: key})
			case n < 16:
				w.releaseStickyKey(host, w.keyToRelease())
			case n < 17:
				w.forgetFolder(host, storedKeyID(key))
			default: // the cluster refuses this for a disk with a worker
				if disks := slices.Collect(w.observer.latest().view.Disks(tenant, "")); len(disks) > 0 {
					w.proposeForgetDisk(host, &limpetv1.ForgetDisk{Disk: disks[w.randomIndex(len(disks))].ID})
				}
			}
		})
	}
}

// forgetFolder accepts a new folder for a key, if the key has a folder.
func (w *world) forgetFolder(host string, id state.KeyID) {
	n := w.observer.latest()
	if f := n.view.FolderOf(n.storedKey(id)); f != nil {
		w.proposeForgetDisk(host, &limpetv1.ForgetDisk{Disk: f.Disk, Space: id.Space(), Key: id.Key()})
	}
}

func (w *world) proposeForgetDisk(host string, c *limpetv1.ForgetDisk) {
	w.clients.propose(w.ctx, host, history.Event{Op: history.OpForgetDisk}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ForgetDisk{ForgetDisk: &limpetv1.ForgetDisk{
			TenantId: tenant, Disk: c.GetDisk(), Space: c.GetSpace(), Key: c.GetKey(), Actor: "sim",
		}}}
	})
}

// forgetUnreachableFolders forgets the HARD folders of waiting keys whose disk has no worker that accepts keys. The timers of
// these keys would fail for ever.
func (w *world) forgetUnreachableFolders() {
	v := w.observer.latest().view
	for id := range v.KeysWithRuns(tenant, "") {
		acceptsKeys := func(k *state.Worker) bool { return k.IsServing() && !isOutdatedFor(v, k, id) }
		if f := v.ResidentFolder(id); f != nil && f.IsHard && !slices.ContainsFunc(slices.Collect(v.WorkersOfDisk(tenant, f.Disk)), acceptsKeys) {
			w.forgetFolder("c1", id)
		}
	}
}

func (o Operation) probesDisks() bool {
	return o == ProbeLostDisk || o == ProbeFullDisk || o == ProbeFreeSpace
}

// prepareDiskProbe sets enough slots for all calls. For ProbeFullDisk, each worker has room for one key.
func (p *Plan) prepareDiskProbe(probe Operation) {
	p.useOnlyThreeWorkers()
	for i := range p.Workers {
		if p.Workers[i].Keys, p.Workers[i].Slots = "", 8; probe == ProbeFullDisk {
			p.Workers[i].Keys = keyOptions{max: 1}.String()
		}
	}
	p.StoreClass()
}

// registerForProbe registers the stored class, and reports whether that has succeeded within the given time.
func (w *world) registerForProbe(host string, within time.Duration) bool {
	return w.registerClassBy(time.Now().Add(within), func() bool {
		return w.registerWorkflows(host, classWorkflows()) && w.registerStored(host, storedMethods())
	})
}

// diskAfterCall calls a key, waits for the result, and returns the disk of the key's folder. It returns "" if the load has failed.
func (w *world) diskAfterCall(host, key string) string {
	if run := w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: sayMethod}, classInput{Key: key}); run != "" {
		_ = w.clients.waitForResult(w.ctx, host, run)
	}
	n := w.observer.latest()
	if f := n.view.FolderOf(n.storedKey(storedKeyID(key))); f != nil {
		return f.Disk
	}
	return ""
}

// probeFullDisk calls more keys in turn than the workers have room for. It fails the scenario if a key changes its disk.
func (w *world) probeFullDisk(host string, length time.Duration) {
	const keys, rounds = 5, 3
	if !w.registerForProbe(host, length) {
		return
	}
	disks := map[string]string{}
	for n := 0; n < keys*rounds && w.ctx.Err() == nil; n++ {
		key := stickyKey(n % keys)
		disk := w.diskAfterCall(host, key)
		if disks[key] != "" && disk != disks[key] {
			w.fail("key %s has moved from the disk %s to %q, although an idle key could make room", key, disks[key], disk)
		}
		disks[key] = disk
	}
}

// probeFreeSpace fills the volume of w1 and w2, then starts them with a full volume, and then fills all volumes. It fails the scenario if
// a new folder goes to a full volume without need, or if a key can't load.
func (w *world) probeFreeSpace(host string, length time.Duration) {
	v := w.volumes
	if v.isProbed.Store(true); !w.registerForProbe(host, length) {
		return
	}
	diskOf := func(worker string) string {
		id, _ := os.ReadFile(filepath.Join(v.path(v.of(worker)), "disk-id"))
		return strings.TrimSpace(string(id))
	}
	keys := 0
	newKey := func() string { keys++; return fmt.Sprint("new-", keys) }
	expectNewKeysAtW3 := func(situation string) {
		var calls sync.WaitGroup
		for range 4 {
			key := newKey()
			calls.Go(func() {
				if disk := w.diskAfterCall(host, key); disk != diskOf("w3") && w.ctx.Err() == nil {
					w.fail("the new key %s has got the disk %q %s, and not the disk with free space", key, disk, situation)
				}
			})
		}
		calls.Wait()
	}
	old := newKey()
	for w.diskAfterCall(host, old) != diskOf("w1") && w.ctx.Err() == nil {
		old = newKey()
	}
	v.fill(v.of("w1"))
	expectNewKeysAtW3("before the next report")
	expectNewKeysAtW3("after the report")

	fenceOfOld := func() int64 {
		n := w.observer.latest()
		return n.view.FolderOf(n.storedKey(storedKeyID(old))).Fence
	}
	before := fenceOfOld()
	w.releaseStickyKey(host, old)
	if disk := w.diskAfterCall(host, old); (disk != diskOf("w1") || fenceOfOld() == before) && w.ctx.Err() == nil {
		w.fail("key %s has not loaded its folder on the full disk", old)
	}

	full := v.create()
	v.fill(full)
	w.replaceVolume(v.of("w1"), full)
	expectNewKeysAtW3("at the start of a worker")
	_ = sleep(w.ctx, time.Second)
	expectNewKeysAtW3("after the start of a worker")

	v.fill(v.of("w3"))
	if key := newKey(); w.diskAfterCall(host, key) == "" && w.ctx.Err() == nil {
		w.fail("the new key %s has got no folder while all disks are full", key)
	}
}

// probeLostDisk lets the disk of two SOFT keys die. It fails the scenario unless the first key has another worker a second after
// its wait, and the second key at once.
func (w *world) probeLostDisk(host string, length time.Duration) {
	if !w.registerForProbe(host, length) {
		return
	}
	keys := map[string][]string{} // by disk
	var disk string
	for n := 0; disk == "" || len(keys[disk]) < 2; n++ {
		if disk = w.diskAfterCall(host, stickyKey(n)); w.ctx.Err() != nil {
			return
		}
		keys[disk] = append(keys[disk], stickyKey(n))
	}
	owner := slices.Collect(w.observer.latest().view.WorkersOfDisk(tenant, disk))[0].Name
	w.replaceVolume(w.volumes.of(owner), w.volumes.create())
	for w.observer.latest().view.DiskHasWorker(tenant, disk) {
		if sleep(w.ctx, 10*time.Millisecond) != nil {
			return
		}
	}
	_ = sleep(w.ctx, folderWait/2) // a call that arrives later must not prolong the wait
	for i, limit := range []time.Duration{folderWait/2 + time.Second, time.Second} {
		w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: sayMethod}, classInput{Key: keys[disk][i]})
		if sleep(w.ctx, limit) != nil {
			return
		}
		v := w.observer.latest().view
		if b, isBound := v.Binding(storedKeyID(keys[disk][i])); !isBound || v.MustWorker(b.Worker).Disk == disk {
			w.fail("key %s has not left its lost disk within %s after a call", keys[disk][i], limit)
		}
	}
}
