package fsm

import (
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// emptyCommandsByKind returns an empty command of each kind, by the name of the kind.
func emptyCommandsByKind() map[string]Command {
	out := map[string]Command{}
	kinds := (&limpetv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	for i := range kinds.Len() {
		c := &limpetv1.Command{}
		c.ProtoReflect().Mutable(kinds.Get(i))
		out[string(kinds.Get(i).Name())] = c
	}
	return out
}

func TestEachKindOfCommandHasOneRow(t *testing.T) {
	for name, c := range emptyCommandsByKind() {
		n := 0
		for i := range commandTable {
			if commandTable[i].matches(c.GetKind()) {
				n++
			}
		}
		if n != 1 {
			t.Errorf("%s has %d rows in the table of commands, want 1", name, n)
			continue
		}
		if r := findCommandInfo(c); (r.Report != NoReport) != (r.attemptOf != nil) {
			t.Errorf("%s: reports must name an attempt, and other commands must not", name)
		}
		if asks := len(DemandOf(c).Events) > 0; asks {
			t.Errorf("%s is empty, but asks for runs", name)
		}
	}
	if findCommandInfo(&limpetv1.Command{}) != nil {
		t.Error("a command without a kind has a row")
	}
}

// If the result of a kind of command was ever stored for repeated requests, it must always be stored. A log may contain
// a request from that time, and its repetition can arrive after the upgrade.
func TestRememberedCommandsStayRemembered(t *testing.T) {
	format2 := []string{
		"attach_session", "cancel_tasks", "delete_workflow", "move_pin", "push_events", "put_logs", "put_settings", "put_worker_labels",
		"put_workflow", "record_act", "refresh_timeout", "release_pin", "remove_worker", "replay_tasks", "report_exit", "set_worker_mode", "set_workflow",
	}
	for name, c := range emptyCommandsByKind() {
		if was := slices.Contains(format2, name); was && !TraitsOf(c).Remembered {
			t.Errorf("the result of %s is no longer stored", name)
		}
	}
}

// A node whose build supports only level 2 stops at a command that it doesn't know. So each newer command contains the
// first level that supports it, and is not proposed below this level.
func TestNewCommandsNameTheirLevel(t *testing.T) {
	level2 := []string{
		"assign", "attach_session", "bootstrap", "cancel_tasks", "delete_workflow", "detach_session", "judge_condition", "lose_lease", "move_pin",
		"push_events", "put_chunks", "put_key", "put_logs", "put_settings", "put_worker_labels", "put_workflow", "record_act", "refresh_timeout",
		"register_worker", "release_pin", "release_slot", "remove_worker", "replay_tasks", "report_cancelled", "report_completed", "report_exit",
		"report_failed", "report_started", "set_worker_mode", "set_workflow", "suspect_sessions", "trigger_runs",
	}
	for name, c := range emptyCommandsByKind() {
		if since := TraitsOf(c).Needs.Level(); slices.Contains(level2, name) != (since == 0) || since > state.NewestLevel {
			t.Errorf("%s names level %d as its first", name, since)
		}
	}
}
