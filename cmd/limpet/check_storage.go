package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file has the findings about the nodes' disks, and about the files with stored state.

// percentFree returns the free share of a node's disk, or 100 if its size is unknown.
func percentFree(n *limpetv1.NodeInfo) int {
	if n.GetDiskSize() == 0 {
		return 100
	}
	return int(100 * float64(n.GetDiskFree()) / float64(n.GetDiskSize()))
}

func causesRefusals(st *limpetv1.GetClusterStatusResponse, n *limpetv1.NodeInfo) bool {
	return st.GetIsDiskNearlyFull() && n.GetError() == "" && n.GetDiskFree() < logstore.ReserveAfterRefusal(n.GetDiskSize())
}

// checkRefusingDisks returns a finding while calls fail because a disk is nearly full. That begins above the default of
// --disk-critical on all but the largest disks.
func checkRefusingDisks(st *limpetv1.GetClusterStatusResponse) []finding {
	if !st.GetIsDiskNearlyFull() {
		return nil
	}
	var disks []string
	for _, n := range st.GetNodes() {
		if causesRefusals(st, n) {
			disks = append(disks, fmt.Sprintf("%s has %s free and needs %s", n.GetName(), clusterapi.Size(n.GetDiskFree()), clusterapi.Size(logstore.ReserveAfterRefusal(n.GetDiskSize()))))
		}
	}
	which := "" // the node has stopped answering, or the leader hasn't noticed its free space yet
	if len(disks) > 0 {
		which = " (" + strings.Join(disks, ", ") + ")"
	}
	return []finding{{gradeCritical, "calls that add stored state fail, because a disk is nearly full" + which +
		"; delete keys with `limpet key delete`, remove other files from the disk, or enlarge it"}}
}

// checkDisks returns the findings about the disks of the nodes that answer. Equal findings are joined, because the nodes of a
// development cluster share a disk.
func checkDisks(st *limpetv1.GetClusterStatusResponse, limits thresholds) []finding {
	nodes := map[finding][]string{} // the texts have %s in place of the names
	for _, n := range st.GetNodes() {
		add := func(severity grade, text string) {
			nodes[finding{severity, text}] = append(nodes[finding{severity, text}], n.GetName())
		}
		if n.GetError() != "" {
			continue
		}
		if n.GetDiskFails() {
			add(gradeCritical, "%s cannot write its log; free space on its disk, or repair the disk")
		}
		percent := percentFree(n)
		switch text := fmt.Sprintf("the disk of %%s has only %d%%%% free space; free some, because a node stops when its disk is full", percent); {
		case causesRefusals(st, n):
		case percent < limits.DiskCritical:
			add(gradeCritical, text)
		case percent < limits.DiskWarning:
			add(gradeWarning, text)
		}
	}
	out := checkRefusingDisks(st)
	for _, f := range slices.SortedFunc(maps.Keys(nodes), func(a, b finding) int { return strings.Compare(a.Text, b.Text) }) {
		out = append(out, finding{f.Grade, fmt.Sprintf(f.Text, strings.Join(nodes[f], " and "))})
	}
	return out
}

// checkStorage returns findings about the files in which the nodes keep stored state.
func checkStorage(st *limpetv1.GetClusterStatusResponse) (out []finding) {
	for _, n := range st.GetNodes() {
		s := n.GetStorage()
		out = append(out, checkDamage(n)...)
		switch {
		case s.GetErasureProblem() != "":
			out = append(out, finding{gradeWarning, n.GetName() + " can't erase deleted state or free enough space; at its latest try: " + input.Line(s.GetErasureProblem())})
		case s.GetIsErasureOverdue():
			out = append(out, finding{gradeWarning, n.GetName() + " may have kept deleted state for longer than erase-within; " +
				"this ends soon after a start or a change of the setting, and otherwise the node's log has the reason"})
		}
		// Only the leader makes backups, so a former leader would keep its problem for ever.
		if s.GetBackupProblem() != "" && n.GetName() == st.GetLeader() {
			out = append(out, finding{gradeWarning, "the latest automatic backup of " + n.GetName() + " has failed: " + input.Line(s.GetBackupProblem()) +
				"; the node tries again, and `limpet snapshot save FILE` makes a backup now"})
		}
		for _, dir := range s.GetSetAside() {
			out = append(out, finding{gradeWarning, fmt.Sprintf("%s has set files aside in %s, from which deleted state is never erased; "+
				"delete the directory when you have checked the cluster's data", n.GetName(), input.Line(dir))})
		}
	}
	return out
}

// checkDamage returns a finding if a node has damaged values.
func checkDamage(n *limpetv1.NodeInfo) []finding {
	s := n.GetStorage()
	switch {
	case s.GetDamage() != "" && s.GetRepairProblem() != "":
		return []finding{{gradeCritical, fmt.Sprintf("%s has damaged stored values (%s), and fails to repair them: %s", n.GetName(), input.Line(s.GetDamage()), input.Line(s.GetRepairProblem()))}}
	case s.GetDamage() != "":
		return []finding{{gradeWarning, fmt.Sprintf("%s has damaged stored values (%s), and is repairing them; keep the nodes running, and check this node's disk", n.GetName(), input.Line(s.GetDamage()))}}
	case s.GetWasRepairedLately():
		return []finding{{gradeWarning, n.GetName() + " has repaired damaged stored values in the last 15 minutes; check its disk, and read its log"}}
	}
	return nil
}
