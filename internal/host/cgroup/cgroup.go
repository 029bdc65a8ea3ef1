// Package cgroup finds the control groups with which Linux limits this process, for example in a container.
package cgroup

import (
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// Group is a control group.
type Group struct {
	// Dir is the directory with the files of the group, without the first slash.
	Dir string
	// V2 is true for version 2 of control groups, which names its files differently from version 1.
	V2 bool
}

// Find returns the groups of this process for a controller such as "memory" or "cpu", each followed by its visible parents.
// root is the root directory. On systems without control groups, Find returns no groups and no error.
func Find(root fs.FS, controller string) ([]Group, error) {
	own, err := fs.ReadFile(root, "proc/self/cgroup")
	var mounts []byte
	if err == nil {
		mounts, err = fs.ReadFile(root, "proc/self/mountinfo")
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var groups []Group
	for line := range strings.Lines(string(own)) {
		parts := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3)
		if len(parts) < 3 {
			continue
		}
		v2 := parts[0] == "0" && parts[1] == ""
		if !v2 && !slices.Contains(strings.Split(parts[1], ","), controller) {
			continue
		}
		for _, h := range hierarchies(string(mounts), controller, v2) {
			groups = append(groups, h.groupAndParents(parts[2])...)
		}
	}
	return groups, nil
}

// hierarchy is a mounted tree of control groups.
type hierarchy struct {
	mount string // mount point, without the first slash
	root  string // group that is the top of the mount; "/" for the whole tree
	v2    bool
}

// hierarchies returns the mounted trees of control groups for a controller, of version 2 if v2 is true and otherwise of
// version 1. A line of mounts has the format "36 35 98:0 /root /mount/point rw,noatime master:1 - type source options".
func hierarchies(mounts, controller string, v2 bool) (found []hierarchy) {
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for line := range strings.Lines(mounts) {
		before, after, ok := strings.Cut(line, " - ")
		place, system := strings.Fields(before), strings.Fields(after)
		if !ok || len(place) < 5 || len(system) < 3 {
			continue
		}
		isV2Mount := v2 && system[0] == "cgroup2"
		isV1MountOfController := !v2 && system[0] == "cgroup" && slices.Contains(strings.Split(system[2], ","), controller)
		if isV2Mount || isV1MountOfController {
			found = append(found, hierarchy{root: unescape.Replace(place[3]), mount: strings.TrimPrefix(unescape.Replace(place[4]), "/"), v2: v2})
		}
	}
	return found
}

// groupAndParents returns a group and all its parents up to the mount point.
func (h hierarchy) groupAndParents(group string) (groups []Group) {
	// In a container, the path can be the path on the host, while the mount shows only the group of
	// the container.
	below, ok := strings.CutPrefix(path.Clean(group), strings.TrimSuffix(h.root, "/"))
	if !ok || strings.HasPrefix(below, "/..") {
		below = ""
	}
	for dir := path.Join(h.mount, below); ; dir = path.Dir(dir) {
		groups = append(groups, Group{dir, h.v2})
		if dir == h.mount || dir == "." {
			return groups
		}
	}
}
