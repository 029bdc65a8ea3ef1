package fsm_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func putNote(task string, attempt int32, note string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutNote{PutNote: &limpetv1.PutNote{TenantId: testTenant, TaskRunId: task, Attempt: attempt, Note: note}}}
}

func describeNote(v state.View, key string) string {
	if k, ok := v.StoredKey(testKeyID(key)); ok && k.Note != nil {
		return k.Note.JSON
	}
	return "none"
}

func TestNoteStaysUntilItsLastWriterCommits(t *testing.T) {
	const stays, isGone, next = "\n? note c/1 => 1", "\n? note c/1 => none", "cancel r\ntrigger next c.a sticky=c/1\n"
	playWithRestores(t, storedClass+"trigger r c.a sticky=c/1\nnote r.a 1", []scenario{
		{"its own commit", "commit r.a n=1" + isGone},
		{"its own commit without changes", "commit r.a" + isGone + "\n? place c/1 => none"},
		{"a failure", "fail r.a" + stays},
		{"the commit of another call", next + "commit next.a n=1" + stays},
		{"a call that has stored it again", next + "note next.a 2\n? note c/1 => 2\ncommit next.a" + isGone},
		{"an attempt that is over", "cancel r\nnote r.a 2\n? refusal => STALE..." + stays},
		{"parking", "cancel r\nrelease-key c/1\nfree c/1\npark c/1\n? place c/1 => parked\ntrigger next c.a sticky=c/1\nload c/1" + stays},
		{"a deletion", "cancel r\ndelete-key c/1" + isGone},
		{"destroy", next + "commit next.a destroy" + isGone},
	})
}

func TestTicketCannotCancelACallThatHasBegunAStepThatRunsAtMostOnce(t *testing.T) {
	const isRefused, isCancelled = "\nticket-cancel r\n? refusal => CONFLICT...CALL_BEGUN_AT_MOST_ONCE\n? r.a => RUNNING...", "\nticket-cancel r\n? r.a => CANCELLED..."
	playWithRestores(t, storedClass+"trigger r c.a sticky=c/1\nstep r.a plan 1", []scenario{
		{"before it", isCancelled},
		{"while it runs", "step r.a pay started" + isRefused},
		{"after it", "step r.a pay started\nstep r.a pay 1" + isRefused},
		{"in a call below", "trigger kid c.a sticky=c/2 parent=r.a key=k\nstep kid.a pay started" + isRefused},
		{"but a token can", "step r.a pay started\ncancel r\n? r.a => CANCELLED..."},
	})
}
