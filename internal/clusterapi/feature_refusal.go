package clusterapi

import (
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
)

// OldNode is a node that keeps the cluster from using a feature, because it runs an older build or is down.
type OldNode struct {
	Name, Version string
	IsDown        bool
}

// RefuseFeature returns the refusal for a request that needs a feature which the cluster doesn't have yet. level is the
// current level of the cluster. If old is empty, the refusal says that the level is about to rise.
//
// Every such refusal comes from this function, so users get the same status and advice for all features. Its type is
// [fsm.CodeConflict]: SDKs don't repeat such a call for the rest of the upgrade, and a stream turns the code into
// Unavailable, so that no worker stops for good.
func RefuseFeature(f feature.Feature, level int, old []OldNode) *fsm.Refusal {
	var names []string
	for _, n := range old {
		if n.IsDown {
			names = append(names, n.Name+" (down)")
		} else {
			names = append(names, n.Name+" (version "+n.Version+")")
		}
	}
	needed := strconv.Itoa(f.Level())
	why := cause.Because(cause.LevelRisesSoon, needed, f.String())
	if len(old) > 0 {
		why = cause.Because(cause.NodesTooOld, needed, f.String(), strings.Join(names, ", "))
	}
	return &fsm.Refusal{Code: fsm.CodeConflict, Field: "cluster level", Got: strconv.Itoa(level), Why: why}
}
