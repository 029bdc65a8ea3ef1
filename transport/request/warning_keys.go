package request

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/cronexpr"
	"github.com/limpet-dev/limpet/internal/expr/keymeta"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// Keys of metadata and labels that begin with "limpet." are instructions for the cluster. The functions in this file
// return warnings about such keys that have no effect; see [Warn].

// longestKeyInWarning limits the length of a key that a warning repeats, in bytes.
const longestKeyInWarning = 100

// MetadataUse describes the object that metadata belongs to.
type MetadataUse struct {
	// IsCron is true for the metadata of a cron.
	IsCron bool
	// Version is the version of the workflow whose runs get the metadata. It is nil if the workflow is not known.
	Version *state.Version
	// KeyRule is the workflow's rule for sticky keys. It is set together with Version.
	KeyRule state.KeyRule
}

// strategy returns the sticky strategy of the runs. Version must be set.
func (use MetadataUse) strategy(hasStickyKey, namesWorker bool) definition.Strategy {
	if hasStickyKey {
		return use.KeyRule.Strategy
	}
	if namesWorker && use.Version.Sticky == definition.StrategyNone {
		return definition.StrategyHard
	}
	return use.Version.Sticky
}

// MetadataWarnings returns a warning for each key of the metadata that is meant for the cluster but has no effect, for
// up to ten keys.
func MetadataWarnings(metadata []byte, use MetadataUse) (out []string) {
	if !bytes.Contains(metadata, []byte("impet")) && !bytes.Contains(metadata, []byte("IMPET")) && !keymeta.MayHaveEntry(metadata) {
		return nil
	}
	var m map[string]json.RawMessage
	_ = json.Unmarshal(metadata, &m) // callers have checked that metadata is an object
	keys := slices.Sorted(maps.Keys(m))
	// The metadata of a parent or a cron is copied to runs for which some of its keys are not meant. An event can
	// start runs of several workflows.
	isCopied := slices.ContainsFunc(keys, func(key string) bool {
		return strings.HasPrefix(key, ReservedPrefix) && key != eventIDMetadataKey && key != eventKeyMetadataKey
	})
	isFromEvent := m[eventIDMetadataKey] != nil
	hasStickyKey := use.KeyRule.Expression != "" || m[limpetv1.MetadataKey] != nil
	for _, key := range keys {
		if len(out) == maxUnknownParts {
			break
		}
		switch key {
		case limpetv1.MetadataOnLost:
			if !isCopied && !isFromEvent && use.Version != nil && use.strategy(hasStickyKey, m[limpetv1.MetadataWorker] != nil) != definition.StrategyHard {
				out = append(out, fmt.Sprintf("the metadata key %q has no effect, because the sticky strategy of workflow %q is not HARD", key, use.Version.Name))
			}
		case cronexpr.MissedKey:
			if !isCopied && !use.IsCron {
				out = append(out, fmt.Sprintf("the metadata key %q has no effect, because it is only for crons", key))
			}
		case limpetv1.MetadataKey:
			if use.KeyRule.Expression != "" {
				out = append(out, fmt.Sprintf("the metadata key %q has no effect on workflow %q, which has its own sticky key", key, use.Version.Name))
			}
		case limpetv1.MetadataRelease:
			if use.Version != nil && !hasStickyKey {
				out = append(out, fmt.Sprintf("the metadata key %q has no effect on workflow %q, because the run has no sticky key", key, use.Version.Name))
			}
		case ResumedKey, limpetv1.MetadataWorker:
		default:
			out = appendUnknownKey(out, "metadata key", key, limpetv1.MetadataOnLost, cronexpr.MissedKey, limpetv1.MetadataKey, limpetv1.MetadataRelease, limpetv1.MetadataWorker, limpetv1.MetadataRequestID)
		}
	}
	return out
}

// WorkerLabelWarnings returns a warning for each label of a worker that looks like a label for the cluster, but is not.
func WorkerLabelWarnings(labels []*limpetv1.Label) (out []string) {
	for _, l := range labels {
		if key := l.GetKey(); key != limpetv1.LabelIdentity && key != limpetv1.LabelGeneration && !strings.HasPrefix(key, limpetv1.StickyKeyPrefix) {
			out = appendUnknownKey(out, "worker label", key, limpetv1.LabelIdentity, limpetv1.LabelGeneration, limpetv1.StickyKeyPrefix+"SPACE")
		}
	}
	return out
}

// LimitNameWarnings returns a warning for each concurrency limit whose name looks like the declaration of a sticky key,
// but is not.
func LimitNameWarnings(limits []*limpetv1.Concurrency) (out []string) {
	for _, l := range limits {
		name := l.GetName()
		letters := strings.Map(func(r rune) rune {
			if strings.ContainsRune(".-_:/ ", r) {
				return -1
			}
			return r
		}, strings.ToLower(name))
		if strings.HasPrefix(letters, "limpetkey") && !strings.HasPrefix(name, limpetv1.StickyKeyPrefix) {
			out = append(out, fmt.Sprintf("the concurrency limit %q declares no sticky key; did you mean %sSPACE?", input.Cut(name, longestKeyInWarning), limpetv1.StickyKeyPrefix))
		}
	}
	return out
}

// DesiredLabelWarnings returns a warning for each label that a task or a run prefers in vain. The scheduler compares
// groups of equal workers, and these groups don't have the labels that identify a single worker.
func DesiredLabelWarnings(wishes []*limpetv1.LabelWish) (out []string) {
	for _, w := range wishes {
		if key := w.GetLabel().GetKey(); !w.GetRequired() && strings.HasPrefix(key, state.IdentityPrefix) {
			out = append(out, fmt.Sprintf("the preferred worker label %q has no effect; labels that begin with %q can only be required",
				input.Cut(key, longestKeyInWarning), state.IdentityPrefix))
		}
	}
	return out
}

// appendUnknownKey appends a warning if key begins with "limpet." in any case, or is another spelling of a known key.
func appendUnknownKey(warnings []string, kind, key string, known ...string) []string {
	key = input.Cut(key, longestKeyInWarning)
	rest, ok := strings.CutPrefix(strings.ToLower(key), "limpet")
	if !ok {
		return warnings
	}
	ends := make([]string, len(known)) // the common prefix would make any two keys look similar
	for i, k := range known {
		ends[i] = strings.TrimPrefix(k, state.IdentityPrefix)
	}
	advice := "; the known ones are " + strings.Join(known[:len(known)-1], ", ") + " and " + known[len(known)-1]
	if near := input.Closest(rest, ends); near != "" {
		advice = "; did you mean " + state.IdentityPrefix + near + "?"
	} else if !strings.HasPrefix(rest, ".") {
		return warnings
	}
	return append(warnings, fmt.Sprintf("the %s %q has no meaning for the cluster%s", kind, key, advice))
}
