package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/levels"
)

func (c *client) printUpgradeStatus(ctx context.Context) error {
	c.acceptsNodes = true
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		st, err := a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
		if err != nil {
			return err
		}
		servers := upgradeServers(st)
		u := newUpgradeStatus(int(st.GetLevel()), servers)
		if len(u.Behind) == 0 {
			u.checkRoom(st)
		}
		if c.isForPrograms() {
			return c.printValue(u)
		}
		c.printLine("the cluster uses feature level %d; the highest level that a node supports is %d", u.Level, u.Newest)
		var rows [][]string
		for _, s := range servers {
			knows, blocksUpgrade := strconv.Itoa(s.Level), "no"
			if s.Level == 0 {
				knows = "-"
			}
			if len(levels.Behind([]levels.Server{s}, u.Newest)) > 0 {
				blocksUpgrade = "yes"
			}
			if !s.IsAlive {
				blocksUpgrade += " (down)"
			}
			rows = append(rows, []string{s.Name, orDash(s.Version), knows, blocksUpgrade})
		}
		if err := c.printTable("NODE VERSION MAX-LEVEL DELAYS-UPGRADE", rows); err != nil {
			return err
		}
		c.printLine("next step: %s", u.Next)
		return nil
	})
}

// upgradeStatus describes the progress of a rolling upgrade. A feature level is a version of the rules by which all
// nodes change the replicated state.
type upgradeStatus struct {
	Level  int      `json:"level"`  // feature level that the cluster uses
	Newest int      `json:"newest"` // highest feature level that a node supports
	Behind []string `json:"held_back_by"`
	Next   string   `json:"next"`
}

// upgradeServers returns the nodes that must support a feature level before the cluster uses it.
func upgradeServers(st *limpetv1.GetClusterStatusResponse) (out []levels.Server) {
	for _, n := range st.GetNodes() {
		if n.GetVoter() || n.GetState() == "joining" {
			out = append(out, levels.Server{Name: n.GetName(), Version: n.GetVersion(), IsAlive: n.GetError() == "", Level: int(n.GetLevel())})
		}
	}
	return out
}

// newUpgradeStatus returns the nodes that delay the newest feature level, and the next step for the operator.
func newUpgradeStatus(level int, servers []levels.Server) upgradeStatus {
	u := upgradeStatus{Level: level, Newest: level, Behind: []string{}}
	for _, s := range servers {
		u.Newest = max(u.Newest, s.Level)
	}
	var down, old []string
	for _, s := range levels.Behind(servers, u.Newest) {
		u.Behind = append(u.Behind, s.Name)
		if s.IsAlive {
			old = append(old, s.Name)
		} else {
			down = append(down, s.Name)
		}
	}
	const back = "until then, you can downgrade every node to its old version"
	switch {
	case len(old) > 0:
		u.Next = fmt.Sprintf("upgrade %s; %s", strings.Join(old, " and "), back)
	case u.Newest > level && len(down) > 0:
		u.Next = fmt.Sprintf("start %s with the new version, or remove it with `limpet cluster remove`; %s", strings.Join(down, " and "), back)
	case u.Newest > level:
		u.Next = fmt.Sprintf("none; level %d starts when all nodes have supported it for %s; %s", u.Newest, levels.SettleTime, back)
	case sameVersion(servers):
		u.Next = "none; no upgrade is in progress"
	default:
		u.Next = "upgrade the other nodes too; both versions use the same feature level, so you can downgrade at any time"
	}
	return u
}

// checkRoom changes the next step if a node has too little disk space for the newest level.
func (u *upgradeStatus) checkRoom(st *limpetv1.GetClusterStatusResponse) {
	storedBytes := 0
	for _, l := range st.GetLimits() {
		if l.GetName() == "stored-bytes" && l.GetTenant() == "" {
			storedBytes = int(l.GetUsed())
		}
	}
	for _, n := range st.GetNodes() {
		if err := levels.CheckRoom(levels.NeededRoom(u.Level, u.Newest, storedBytes), n.GetName(), n.GetDiskFree(), n.GetDiskSize()); err != nil {
			u.Behind, u.Next = append(u.Behind, n.GetName()), err.Error()
		}
	}
}

// sameVersion reports whether all nodes that answer have the same version.
func sameVersion(servers []levels.Server) bool {
	version := ""
	for _, s := range servers {
		if !s.IsAlive {
			continue
		}
		if version != "" && s.Version != version {
			return false
		}
		version = s.Version
	}
	return true
}

// checkNodeLevel returns an error if the node is older than the previous release. Such a node would ignore the conditions
// that it doesn't know, so that `limpet run cancel` could cancel too many runs. It asks only once for each command.
func (c *client) checkNodeLevel(ctx context.Context, conn grpc.ClientConnInterface) error {
	if c.acceptsNodes {
		return nil
	}
	caller, err := limpetv1.NewAdminClient(conn).GetCaller(ctx, &limpetv1.GetCallerRequest{})
	if err != nil && status.Code(err) != codes.Unimplemented {
		return err
	}
	if caller.GetNodeLevel() < levels.OldestPeer {
		// Nodes report their level only from level 11 on. Nodes of level 10 know this method, and refuse the empty request.
		_, err := limpetv1.NewMemberClient(conn).CreateUrl(ctx, &limpetv1.CreateUrlRequest{})
		if status.Code(err) == codes.Unimplemented {
			return &exitError{code: exitConflict, err: fmt.Errorf("the node doesn't support level %d, which limpet %s needs: "+
				"upgrade the nodes first, or use the program of their release", levels.OldestPeer, release)}
		}
		if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
			return err // without an answer, the level is unknown
		}
	}
	c.acceptsNodes = true
	return nil
}
