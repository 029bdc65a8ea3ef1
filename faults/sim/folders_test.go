package sim_test

import (
	"testing"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
)

func TestFoldersReachAllCases_Release(t *testing.T) {
	common := []string{
		"folder is kept", "folder is kept by another process", "folder is kept after an import", "folder is kept after parking", "folder is kept on a copy",
		"new folder after a deletion", "new folder after forget", "first load is killed", "frozen worker has a folder", "disk is forgotten",
		history.LockAwaited, history.RemovalConfirmed,
	}
	for scenario, wanted := range map[string][]string{
		"soft-folders-during-faults":   append([]string{"key leaves its disk", "new folder on a copy"}, common...),
		"hard-folders-during-faults":   append([]string{"folder is refused"}, common...),
		"soft-folders-after-a-restore": {"folder is kept after a restore"},
		"hard-folders-after-a-restore": {"folder is kept after a restore", "new folder after a restore"},
	} {
		t.Run(scenario, func(t *testing.T) { playUntilReached(t, plansOf(t, scenario), folderCases, wanted) })
	}
}

// `make golden` needs random scenarios with the commands for folders.
func TestSomeRandomPlansHaveFolders(t *testing.T) {
	plans := map[string]int{}
	for seed := uint64(1); seed <= 500; seed++ {
		plans[sim.NewPlan(seed).Workers[0].Folder]++
	}
	if plans[history.Soft] < 3 || plans[history.Hard] < 3 {
		t.Errorf("the numbers of plans by strategy are %v, want at least 3 of each", plans)
	}
}

// folderCases counts the cases that folders have reached in a history.
func folderCases(h history.History) map[string]int {
	counts := map[string]int{}
	count := func(name string, isReached bool) {
		if isReached {
			counts[name]++
		}
	}
	opened, between := map[string]history.Event{}, map[string][]string{} // by key: the latest FolderOpened, and the changes since
	firstLoads, holders := map[string]bool{}, map[string]string{}        // by instance
	ops := map[string]string{}                                           // by call
	for _, e := range h {
		switch e.Kind {
		case history.FolderOpened:
			outcome := "folder is kept"
			if e.Folder.IsNew {
				outcome = "new folder"
			}
			if old, ok := opened[e.Key]; ok {
				counts[outcome]++
				count(outcome+" by another process", old.Incarnation != e.Incarnation)
				count(outcome+" on a copy", old.Folder.Disk == e.Folder.Disk && old.Folder.Volume != e.Folder.Volume)
				for _, change := range between[e.Key] {
					counts[outcome+" after "+change]++
				}
			}
			opened[e.Key], between[e.Key], firstLoads[e.Call], holders[e.Call] = e, nil, e.Folder.IsNew, e.Incarnation
		case history.FolderLoaded:
			delete(firstLoads, e.Call)
		case history.FolderClosed:
			count("first load is killed", firstLoads[e.Call] && e.Cause == history.Killed)
			delete(holders, e.Call)
		case history.WorkerFreeze:
			for _, process := range holders {
				count("frozen worker has a folder", process == e.Incarnation)
			}
		case history.FolderRefused:
			counts["folder is refused"]++
		case history.FolderHandled:
			counts[e.Cause]++
		case history.KeyLeftDisk:
			counts["key leaves its disk"]++
		case history.Invoke:
			ops[e.Call] = e.Op
		case history.KeyReplaced:
			between[e.Key] = append(between[e.Key], map[string]string{history.OpImportKey: "an import", history.OpDeleteKey: "a deletion"}[ops[e.Call]])
		case history.ParkingHandled:
			if e.Cause == history.LoadedForCall {
				between[e.Key] = append(between[e.Key], "parking")
			}
		case history.DiskForgotten:
			count("disk is forgotten", e.Key == "")
			between[e.Key] = append(between[e.Key], "forget")
		case history.ClusterRestored:
			for key := range opened {
				between[key] = append(between[key], "a restore")
			}
		}
	}
	return counts
}
