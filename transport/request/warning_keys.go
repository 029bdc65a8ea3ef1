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
// refuse unknown instructions, and return warnings about known ones that have no effect; see [Warn].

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
	if !mayHaveInstruction(metadata) {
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
			if use.KeyRule.Expression != "" && isFromEvent { // other runs are refused if the keys differ
				out = append(out, fmt.Sprintf("the metadata key %q has no effect on workflow %q, which has its own sticky key", key, use.Version.Name))
			}
		case limpetv1.MetadataRelease:
			if use.Version != nil && !hasStickyKey {
				out = append(out, fmt.Sprintf("the metadata key %q has no effect on workflow %q, because the run has no sticky key", key, use.Version.Name))
			}
		default:
			if advice := adviceForMetadataKey(key); advice != "" {
				out = append(out, unknownKeyWarning("metadata key", key, advice))
			}
		}
	}
	return out
}

// CheckMetadataKeys refuses metadata with an unknown key that begins with "limpet.". It accepts the keys of the parent's
// metadata, which can be empty, because children get a copy of it.
func CheckMetadataKeys(metadata, parent []byte) error {
	if !mayHaveInstruction(metadata) {
		return nil
	}
	var own, inherited map[string]json.RawMessage
	_ = json.Unmarshal(metadata, &own) // callers have checked that both are objects
	_ = json.Unmarshal(parent, &inherited)
	for _, key := range slices.Sorted(maps.Keys(own)) {
		if advice := adviceForMetadataKey(key); advice != "" && isInstruction(key) && inherited[key] == nil {
			return input.Invalid("additional_metadata", key, unknownInstructionText, advice)
		}
	}
	return nil
}

// CheckWorkerLabels refuses an unknown label that begins with "limpet.".
func CheckWorkerLabels(labels []*limpetv1.Label) error {
	for _, l := range labels {
		if advice := adviceForWorkerLabel(l.GetKey()); advice != "" && isInstruction(l.GetKey()) {
			return input.Invalid("labels", l.GetKey(), unknownInstructionText, advice)
		}
	}
	return nil
}

// WorkerLabelWarnings returns a warning for each label of a worker that looks like a label for the cluster, but is not.
func WorkerLabelWarnings(labels []*limpetv1.Label) (out []string) {
	for _, l := range labels {
		if advice := adviceForWorkerLabel(l.GetKey()); advice != "" {
			out = append(out, unknownKeyWarning("worker label", l.GetKey(), advice))
		}
	}
	return out
}

// CheckLimitNames refuses a concurrency limit whose name looks like the declaration of a sticky key, but is not.
func CheckLimitNames(d *limpetv1.WorkflowDefinition) error {
	limits := slices.Clone(d.GetConcurrency())
	for _, t := range append(slices.Clip(d.GetTasks()), d.GetOnFailure()) {
		limits = append(limits, t.GetConcurrency()...)
	}
	for _, l := range limits {
		name := l.GetName()
		letters := strings.Map(func(r rune) rune {
			if strings.ContainsRune(".-_:/ ", r) {
				return -1
			}
			return r
		}, strings.ToLower(name))
		if strings.HasPrefix(letters, "limpetkey") && !strings.HasPrefix(name, limpetv1.StickyKeyPrefix) {
			return input.Invalid("concurrency.name", name, "looks like a sticky key, but declares none",
				"write "+limpetv1.StickyKeyPrefix+"SPACE, or choose a name without limpet for a plain limit")
		}
	}
	return nil
}

// DesiredLabelWarnings returns a warning for each label that a task or a run prefers in vain. The scheduler compares
// groups of equal workers, and these groups don't have the labels that identify a single worker.
func DesiredLabelWarnings(wishes []*limpetv1.LabelWish) (out []string) {
	for _, w := range wishes {
		if key := w.GetLabel().GetKey(); !w.GetRequired() && strings.HasPrefix(key, state.IdentityPrefix) {
			out = append(out, fmt.Sprintf("the preferred worker label %q has no effect, because it begins with %q; give the workers a label of your own",
				input.Cut(key, longestKeyInWarning), state.IdentityPrefix))
		}
	}
	return out
}

const unknownInstructionText = `is unknown, and names that begin with "limpet." are instructions for the cluster`

func isInstruction(key string) bool {
	return strings.HasPrefix(strings.ToLower(key), state.IdentityPrefix)
}

// mayHaveInstruction returns false if no key of the JSON object begins with "limpet". It doesn't allocate.
func mayHaveInstruction(metadata []byte) bool {
	return bytes.Contains(metadata, []byte("impet")) || bytes.Contains(metadata, []byte("IMPET")) || keymeta.MayHaveEntry(metadata)
}

func unknownKeyWarning(kind, key, advice string) string {
	return fmt.Sprintf("the %s %q has no meaning for the cluster; %s", kind, input.Cut(key, longestKeyInWarning), advice)
}

func adviceForMetadataKey(key string) string {
	if key == ResumedKey {
		return ""
	}
	return adviceForKey(key, limpetv1.MetadataOnLost, cronexpr.MissedKey, limpetv1.MetadataKey, limpetv1.MetadataRelease, limpetv1.MetadataWorker, limpetv1.MetadataRequestID)
}

func adviceForWorkerLabel(key string) string {
	if strings.HasPrefix(key, limpetv1.StickyKeyPrefix) {
		return ""
	}
	return adviceForKey(key, limpetv1.LabelIdentity, limpetv1.LabelGeneration, limpetv1.StickyKeyPrefix+"SPACE")
}

// adviceForKey suggests a known key in place of an unknown key that begins with "limpet." in any case, or that is another
// spelling of a known key. For all other keys, it returns an empty string.
func adviceForKey(key string, known ...string) string {
	rest, ok := strings.CutPrefix(strings.ToLower(input.Cut(key, longestKeyInWarning)), "limpet")
	if !ok || slices.Contains(known, key) {
		return ""
	}
	ends := make([]string, len(known)) // the common prefix would make any two keys look similar
	for i, k := range known {
		ends[i] = strings.TrimPrefix(k, state.IdentityPrefix)
	}
	if near := input.Closest(rest, ends); near != "" {
		return "did you mean " + state.IdentityPrefix + near + "?"
	}
	if !isInstruction(key) {
		return ""
	}
	return "the known ones are " + strings.Join(known[:len(known)-1], ", ") + " and " + known[len(known)-1]
}
