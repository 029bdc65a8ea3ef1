package history

// Events about the folders of keys. Each folder has one file, to which instances append lines. The first line is the ID of the
// instance that has made the folder. In the events of workers, Call is the ID of the instance, and Folder names its disk.
const (
	// FolderRequested records that a new instance of Key asks for its folder with Fence. Strategy is Hard or Soft.
	FolderRequested Kind = "worker.folder-requested"
	// FolderOpened records that the instance has got a folder, and the lines in this folder.
	FolderOpened Kind = "worker.folder-opened"
	// FolderRefused records that the instance has got a final error instead.
	FolderRefused Kind = "worker.folder-refused"
	// FolderWritten records that the instance has appended the line Detail. TaskRun and Attempt are set if a method has done that.
	FolderWritten Kind = "worker.folder-written"
	// FolderLoaded records that the hook load has returned in a new folder, and FolderConfirmed that the cluster has then
	// acknowledged the folder.
	FolderLoaded    Kind = "worker.folder-loaded"
	FolderConfirmed Kind = "worker.folder-confirmed"
	// FolderClosed records that the instance no longer uses its folder. Cause is Killed if its process has ended.
	FolderClosed Kind = "worker.folder-closed"
	// FolderHandled records the action Cause of a worker. It only shows which cases a scenario has reached.
	FolderHandled Kind = "worker.folder-handled"

	// KeyLeftDisk records that Key has gone to Worker, although its folder is on another disk. Strategy is Hard or Soft.
	// The key has waited for its disk from Since until Due, and had to wait for Limit. Detail is a worker of this disk that
	// could have taken the key, or empty.
	KeyLeftDisk Kind = "state.key-left-disk"
	// DiskForgotten records that an operator has given up the folder of Key. If Key is empty, it applies to the whole disk.
	DiskForgotten Kind = "state.disk-forgotten"
	// ClusterRestored records that the cluster continues from a backup, which was requested at Since.
	ClusterRestored Kind = "state.cluster-restored"

	// VolumeCopied records that a new volume is a copy of the volume From.
	VolumeCopied Kind = "lab.volume-copied"
	// VolumeFilled records that a volume has no free space from now on, and VolumeFreed that it has some again.
	VolumeFilled Kind = "lab.volume-filled"
	VolumeFreed  Kind = "lab.volume-freed"
	// FolderFound records a folder that a volume contains after TestEnded, whether it is current or not.
	FolderFound Kind = "lab.folder-found"
)

// Killed is the Cause of a FolderClosed event if the process has ended.
const Killed = "killed"

// Values of Cause in a FolderHandled event.
const (
	LockAwaited      = "instance waits for a lock"
	RemovalConfirmed = "folder of a deleted key is removed"
)

// OpForgetDisk forgets a disk, or the folder of one key.
const OpForgetDisk = "forget-disk"

// Folder describes a folder and its place.
type Folder struct {
	// Volume names a directory with the folders of a worker. Copies of a volume have other names, but the same Disk.
	Volume string   `json:"volume,omitempty"`
	Disk   string   `json:"disk,omitempty"`
	IsNew  bool     `json:"is_new,omitempty"`
	Lines  []string `json:"lines,omitempty"`
}
