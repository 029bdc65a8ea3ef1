package triggerexpr

import (
	"cmp"
	"fmt"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/keymeta"
)

// addStickyKey adds the sticky key of a new run to its verdict, which can be nil, and returns the verdict. The key comes
// from the expression of the workflow, or else from the metadata. Without either, the verdict stays as it is.
func (ev *Evaluator) addStickyKey(b *evaluation, v state.View, w *state.Workflow, out *limpetv1.Verdict, run expression.Event) *limpetv1.Verdict {
	latest, ok := v.Version(w.Latest)
	if !ok {
		return out
	}
	var key *limpetv1.StickyKeyVerdict
	asked, err := keymeta.Read("metadata", run.Metadata)
	switch text := w.KeyRule(latest).Expression; {
	case text != "" && !v.Has(feature.StickyKeys):
		return out // the state machine refuses the runs of this workflow, while an event still starts other workflows
	case text != "":
		key = ev.evaluateStickyKey(b, text, new(run)) // a copy, so that runs without a key allocate nothing
	case err != nil: // only an older build can have stored such metadata, in a schedule or a finished run
		key = &limpetv1.StickyKeyVerdict{Fault: expression.Shorten(err.Error())}
	case asked.Key != "":
		key = &limpetv1.StickyKeyVerdict{Space: asked.Space, Key: asked.Key}
	default:
		return out
	}
	key.Release = asked.Release
	out = cmp.Or(out, &limpetv1.Verdict{VersionId: string(latest.ID)})
	out.StickyKey = key
	return out
}

// verdictForUnknownWorkflow returns a verdict without a version that contains the sticky key from the metadata, or nil if
// there is none. A node whose state is behind may not know a workflow yet, and its run must not start without this key.
func verdictForUnknownWorkflow(metadata []byte) *limpetv1.Verdict {
	asked, err := keymeta.Read("metadata", metadata)
	if err != nil || asked.Key == "" {
		return nil
	}
	return &limpetv1.Verdict{StickyKey: &limpetv1.StickyKeyVerdict{Space: asked.Space, Key: asked.Key, Release: asked.Release}}
}

// evaluateStickyKey evaluates the expression for the sticky key of a run. The state machine checks the key, unless it is
// unfit for the log.
func (ev *Evaluator) evaluateStickyKey(b *evaluation, text string, run *expression.Event) *limpetv1.StickyKeyVerdict {
	out := &limpetv1.StickyKeyVerdict{Expression: text}
	eval, err := ev.takeEvaluator(b, expression.Keys)
	if err != nil {
		out.Fault = expression.Shorten(err.Error())
		return out
	}
	got := eval.EvaluateStickyKey(text, run, max(1, min(maxSteps, b.stepsLeft)))
	b.stepsLeft -= got.Steps - got.SetupSteps
	switch {
	case len(got.Key) > expression.MaxText:
		out.Fault = fmt.Sprintf("the result has %d bytes, but the limit is %d bytes", len(got.Key), definition.MaxStickyKeyBytes)
	case !utf8.ValidString(got.Key):
		out.Fault = "the result is not valid UTF-8"
	default:
		out.Key, out.Fault = got.Key, got.Text
	}
	return out
}
