package check

import (
	"cmp"

	"github.com/limpet-dev/limpet/faults/history"
)

// ClassVersions checks invariant I39: no worker process gets a key while another worker has a higher version of the class, has
// a live or suspect lease, and isn't draining. That includes the keys that an earlier process of the same worker had. The other
// worker counts only if the log entry doesn't change it. For a key whose folder is on its worker's disk, the workers of other disks
// count only if newer code has completed the key's latest call.
func ClassVersions(h history.History) []Violation {
	f := violationList{invariant: "I39"}
	declared, leases := map[string]history.Event{}, map[string]history.Event{} // by worker
	countsSince := map[string]uint64{}                                         // worker -> log entry, or 0 if its version doesn't count
	usedAt := map[string]uint64{}                                              // key -> log entry that has given it to its process
	calls, latestVersion := map[string]string{}, map[string]int32{}            // run -> key, and key -> version that may have changed it
	var given []history.Event
	versionOf := func(worker string) int32 { return cmp.Or(declared[worker].Class, &history.ClassOptions{}).Version }
	followBindings(h, func(_ *bindingTracker, e history.Event) {
		switch e.Kind {
		case history.ClassDeclared:
			if declared[e.Worker] = e; countsSince[e.Worker] != 0 {
				countsSince[e.Worker] = e.Index
			}
		case history.Lease:
			if leases[e.Worker] = e; e.Status == history.LeaseLost || e.Mode == history.ModeDraining {
				countsSince[e.Worker] = 0
			} else if countsSince[e.Worker] == 0 {
				countsSince[e.Worker] = e.Index
			}
		case history.RunCreated:
			if e.Mode == history.Method {
				calls[e.Run] = e.Key
			}
		case history.Ended:
			if key := calls[e.Run]; key != "" && e.Status == history.Completed {
				latestVersion[key] = versionOf(e.Worker)
			}
		case history.KeyRestored:
			delete(latestVersion, e.Key)
		case history.KeyBound, history.Assigned:
			isFirstUseSinceDeclaration := e.Fence != 0 && usedAt[e.Key] < declared[e.Worker].Index
			isNew := e.Kind == history.KeyBound || isFirstUseSinceDeclaration
			if isNew && e.KeyState != history.Freeing {
				usedAt[e.Key], given = e.Index, append(given, e)
			}
		}
	}, func(*bindingTracker, history.Event) {
		for _, e := range given {
			own := declared[e.Worker]
			staysOnDisk := e.Folder != nil && own.Folder != nil && e.Folder.Disk == own.Folder.Disk && latestVersion[e.Key] <= versionOf(e.Worker)
			latestVersion[e.Key] = min(latestVersion[e.Key], versionOf(e.Worker))
			for id, other := range declared {
				if staysOnDisk && (other.Folder == nil || other.Folder.Disk != own.Folder.Disk) {
					continue
				}
				if since := countsSince[id]; own.Class != nil && own.Index < e.Index && since != 0 && since < e.Index && other.Class.Version > own.Class.Version {
					f.add(e, "key %s went to worker %s with version %d, although the %s worker %s has version %d",
						e.Key, e.Worker, own.Class.Version, leases[id].Status, id, other.Class.Version)
					break
				}
			}
		}
		given = nil
	})
	return f.list
}
