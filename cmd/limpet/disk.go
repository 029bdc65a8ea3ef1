package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file lists and forgets the disks on which workers keep the folders of keys, and describes them for other commands.

func newDisk(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "disk", Short: "Manage the disks on which workers keep the folders of keys"}
	cmd.AddCommand(newListDisks(c), newForgetDisk(c))
	return cmd
}

func newListDisks(c *client) *cobra.Command {
	req := &limpetv1.ListDisksRequest{Limit: 50}
	l := list[*limpetv1.DiskInfo]{
		short: "List disks, with their workers, their numbers of keys and their free space", limit: &req.Limit,
		long: `List the disks on which workers keep the folders of keys. A disk's ID is in the file disk-id in its directory.

A disk is lost while it has no worker. WORKERS then shows its last worker in brackets, and LOST the time since that worker's
end. Calls of its HARD keys wait until a worker starts with this disk. Its SOFT keys get new folders on other disks.

A disk is full if it has few free bytes or inodes, has reached a quota, or refuses writes. New folders then go to other
disks. FREE can be a minute old, or differ by a tenth.

-o wide adds DELETED, the number of folders of deleted keys that a worker has yet to remove.`,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.DiskInfo, string, error) {
			res, err := a.ListDisks(ctx, req)
			return res.GetDisks(), moreNote(res.GetMore(), "disks"), err
		},
		emptyText: "no disks found; a disk appears when a worker starts with a class that has a folder",
		header:    "DISK STATUS WORKERS HARD-KEYS SOFT-KEYS FREE +DELETED LOST",
		row: func(d *limpetv1.DiskInfo) []string {
			workers, lost := nameWorkersOfDisk(d, ","), "-"
			if d.GetWorkerCount() == 0 {
				workers, lost = "("+orDash(d.GetLastWorker())+")", formatAge(d.GetLostMs())
			}
			free, _ := describeSpace(d.GetSpace())
			return []string{d.GetId(), d.GetStatus(), workers, fmt.Sprint(d.GetHardKeys()), fmt.Sprint(d.GetSoftKeys()), free, fmt.Sprint(d.GetDeletedFolders()), lost}
		},
	}
	return l.command(c)
}

func newForgetDisk(c *client) *cobra.Command {
	var key string
	var yes bool
	cmd := &cobra.Command{
		Use: "forget DISK", Short: "Give up the folders on a lost disk, or the folder of one key", Args: cobra.ExactArgs(1),
		Long: `Give up all folders on a disk that has no worker. The next call of each of its keys gets a new, empty folder on any disk.
The keys keep their state, lists and timers. DISK is an ID from "limpet disk list", or a unique prefix of it.

With --key, give up only this key's folder, also if the disk has workers. Use it to accept a new folder for a HARD key whose
calls fail because its files are missing or older than the cluster's record. A call that is running starts again.

The command deletes no files, but the keys never return to them, even if the disk does. A worker of the disk deletes such a
SOFT folder after three days. It keeps a HARD folder, and names it in its log.`,
		Example:     "  limpet disk forget 4f1c09be\n  limpet disk forget 4f1c09be --key workspace/ada",
		Annotations: map[string]string{"disk": "DISK", "key": "--key"},
		RunE: func(cmd *cobra.Command, args []string) error {
			prefix := strings.ToLower(args[0])
			err := class.CheckDiskID("DISK", prefix)
			if err == nil && cmd.Flags().Changed("key") { // an empty variable in a script must not select the whole disk
				_, err = call.ParseKeyName("--key", "", key)
			}
			if err != nil {
				return &exitError{code: exitUsage, err: err}
			}
			return c.forgetDisk(cmd.Context(), prefix, key, yes)
		},
	}
	cmd.Flags().StringVar(&key, "key", "", "give up only the folder of this key, which is written as CLASS/KEY")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation; scripts need this flag")
	return cmd
}

// forgetDisk finds the disk before it asks for confirmation, so that the question has the whole ID and the numbers of keys.
func (c *client) forgetDisk(ctx context.Context, prefix, key string, yes bool) error {
	var d *limpetv1.DiskInfo
	err := c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) (err error) {
		d, err = findDisk(ctx, a, prefix)
		return err
	})
	if err != nil {
		return err
	}
	what := fmt.Sprintf("the folders of %s on the disk %s", countKeysOfDisk(d), d.GetId())
	facts := map[string]any{"disk": d.GetId(), "hard_keys": d.GetHardKeys(), "soft_keys": d.GetSoftKeys()}
	if key != "" {
		what, facts = fmt.Sprintf("the folder of %s on the disk %s", output.Key(key), d.GetId()), map[string]any{"disk": d.GetId(), "key": key}
	}
	if err := c.confirm(yes, "give up "+input.Line(what)); err != nil {
		return err
	}
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		if _, err := a.ForgetDisk(ctx, &limpetv1.ForgetDiskRequest{Disk: d.GetId(), Key: key}); err != nil {
			return err
		}
		return c.printResult(facts, "gave up %s; no files were deleted", what)
	})
}

// findDisk returns the disk with the ID prefix, or else the only disk whose ID begins with prefix.
func findDisk(ctx context.Context, a limpetv1.AdminClient, prefix string) (*limpetv1.DiskInfo, error) {
	res, err := a.ListDisks(ctx, &limpetv1.ListDisksRequest{Prefix: prefix, Limit: 2})
	switch found := res.GetDisks(); {
	case err != nil:
		return nil, err
	case len(found) == 0:
		return nil, &exitError{code: exitNotFound, err: errors.New("no disk has an ID that begins with " + prefix + "; see `limpet disk list`")}
	case len(found) > 1 && found[0].GetId() != prefix:
		return nil, &exitError{code: exitUsage, err: input.Invalid("DISK", prefix, "must identify one disk", "use a longer prefix, such as "+found[0].GetId())}
	default:
		return found[0], nil
	}
}

func countKeysOfDisk(d *limpetv1.DiskInfo) string {
	return fmt.Sprintf("%d HARD and %d SOFT key(s)", d.GetHardKeys(), d.GetSoftKeys())
}

func nameWorkersOfDisk(d *limpetv1.DiskInfo, separator string) string {
	names := slices.Clone(d.GetWorkers())
	if more := int(d.GetWorkerCount()) - len(names); more > 0 {
		names = append(names, fmt.Sprint("+", more))
	}
	return strings.Join(names, separator)
}

// describeSpace returns a few words about the free space of a disk, and the remedy if the disk is full. x can be nil.
func describeSpace(x *limpetv1.DiskSpace) (free, remedy string) {
	const deletion = "delete files in its folders, or keys with `limpet key delete`"
	free = "-"
	if x.GetTotalBytes() > 0 {
		free = formatBytes(x.GetFreeBytes()) + " of " + formatBytes(x.GetTotalBytes())
	}
	switch x.GetShortage() {
	case limpetv1.DiskSpace_BYTES:
		return free, "enlarge it, or " + deletion
	case limpetv1.DiskSpace_INODES:
		return "too few inodes", deletion
	case limpetv1.DiskSpace_QUOTA:
		return "quota reached", "raise the quota, or " + deletion
	case limpetv1.DiskSpace_UNWRITABLE:
		return "not writable", "repair its file system or its permissions; the worker's log has the error"
	case limpetv1.DiskSpace_REPLACED:
		return "replaced by another disk", "restart its workers"
	case limpetv1.DiskSpace_NONE:
	}
	return free, ""
}

// checkWorkerDisks returns a finding for each full disk of workers. It is never critical, because the cluster serves other keys.
func checkWorkerDisks(st *limpetv1.GetClusterStatusResponse) (out []finding) {
	for _, full := range st.GetFullDisks() {
		d := full.GetDisk()
		free, remedy := describeSpace(d.GetSpace())
		if d.GetSpace().GetShortage() == limpetv1.DiskSpace_BYTES {
			free += " free"
		}
		out = append(out, finding{gradeWarning, fmt.Sprintf("the disk %s of %s (tenant %s) is full (%s), so new folders avoid it, and writes of its %s can fail; %s",
			d.GetId(), nameWorkersOfDisk(d, ", "), full.GetTenant(), free, countKeysOfDisk(d), remedy)})
	}
	if more := int(st.GetFullDiskCount()) - len(out); more > 0 {
		out = append(out, finding{gradeWarning, fmt.Sprintf("%d more disk(s) of workers are full; see `limpet disk list`", more)})
	}
	return out
}

// describeDisk returns the ID of a disk with its workers, or with the time since it has none. It returns "" for nil.
func describeDisk(d *limpetv1.DiskInfo) string {
	switch {
	case d == nil:
		return ""
	case d.GetWorkerCount() == 0:
		return fmt.Sprintf("%s, without a worker for %s; the last was %s", d.GetId(), formatAge(d.GetLostMs()), orDash(d.GetLastWorker()))
	case d.GetSpace().GetShortage() != limpetv1.DiskSpace_NONE:
		return d.GetId() + ", full, used by " + nameWorkersOfDisk(d, ", ")
	}
	return d.GetId() + ", used by " + nameWorkersOfDisk(d, ", ")
}

// showKeyFolder prints the lines about the folder of a key. f can be nil.
func (c *client) showKeyFolder(f *limpetv1.KeyFolderInfo) {
	switch {
	case f == nil:
		return
	case f.GetHard():
		c.printField("folder", "HARD; calls run only on a worker of its disk")
	default:
		c.printField("folder", "SOFT; calls wait up to "+say.Duration(time.Duration(f.GetWaitMs())*time.Millisecond)+" for a worker of its disk")
	}
	c.printField("disk", describeDisk(f.GetDisk()))
}
