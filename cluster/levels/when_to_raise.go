// Package levels decides when a cluster starts to use the rules of a newer build, which are called its level. The level
// rises when all servers have supported the next level for a while. Until then, each server can go back to its old
// build.
package levels

import (
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// SettleTime is how long all servers must have supported the next level. If an upgraded server has a problem, it
// usually appears within this time, and the operator can still go back to the old build.
const SettleTime = 10 * time.Second

// OldestPeer is the level of the previous release. A rolling upgrade works only from there, so a node has no code for the
// messages of older nodes. It still reads the data of all releases.
const OldestPeer = 10

// Server is a server in Raft's configuration, as the leader sees it.
type Server struct {
	Name, Version string
	// IsAlive reports whether the server seems to be running.
	IsAlive bool
	// Level is the newest level that the server's build supports.
	Level int
	// Start identifies the start of the server's process. It changes with each restart.
	Start int64
}

// Watch records since when all servers have supported the next level. The zero value is ready to use.
type Watch struct {
	nextLevel      int
	supportedSince time.Time
	serverStartIDs []int64
}

// Next returns the new level if the cluster can raise its level now, and otherwise 0. level is the current level. The
// leader must call Next regularly, because it measures for how long the servers have supported the next level.
func (w *Watch) Next(now time.Time, level int, servers []Server) int {
	var starts []int64
	for _, s := range servers {
		starts = append(starts, s.Start)
	}
	same := slices.Equal(starts, w.serverStartIDs) // a restarted server must support the level for the whole time again
	w.serverStartIDs = starts
	switch to := CommonLevel(servers); {
	case to <= level:
		w.nextLevel = 0
	case to != w.nextLevel || !same:
		w.nextLevel, w.supportedSince = to, now
	case now.Sub(w.supportedSince) >= SettleTime:
		w.supportedSince = now // if the command that raises the level is lost, Next returns the level again after SettleTime
		return to
	}
	return 0
}

// CommonLevel returns the newest level that all servers support, or 0 if a server isn't running.
func CommonLevel(servers []Server) int {
	least := 0
	for i, s := range servers {
		if !s.IsAlive {
			return 0
		}
		if i == 0 || s.Level < least {
			least = s.Level
		}
	}
	return least
}

// Refuse returns the refusal of a feature that a cluster at the given level doesn't have. It names the servers that
// delay the feature.
func Refuse(f feature.Feature, level int, servers []Server) *fsm.Refusal {
	var old []clusterapi.OldNode
	for _, s := range Behind(servers, f.Level()) {
		old = append(old, clusterapi.OldNode{Name: s.Name, Version: s.Version, IsDown: !s.IsAlive})
	}
	return clusterapi.RefuseFeature(f, level, old)
}

// Behind returns the servers that prevent the cluster from using a level.
func Behind(servers []Server, to int) (out []Server) {
	for _, s := range servers {
		if !s.IsAlive || s.Level < to {
			out = append(out, s)
		}
	}
	return out
}

// NeededRoom returns how many free bytes each node needs before the level can rise. storedBytes is the size of all stored
// keys. Without the room, all nodes could fail at the same log entry.
func NeededRoom(from, to, storedBytes int) uint64 {
	if onDisk := feature.ValuesOnDisk.Level(); from < onDisk && to >= onDisk {
		return 2 * uint64(storedBytes)
	}
	return 0
}

// CheckRoom returns [clusterapi.ErrNoRoom] if a node has less than needed free bytes. If size is 0, its disk is unknown.
func CheckRoom(needed uint64, node string, free, size uint64) error {
	if size == 0 || free >= needed {
		return nil
	}
	return clusterapi.Mark(fmt.Errorf("free some disk space on %s, or delete keys: it has %s, and needs %s for the stored state",
		node, clusterapi.Size(free), clusterapi.Size(needed)), clusterapi.ErrNoRoom)
}
