package main

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestListShowsThePolicyWaitOfAMethodOnlyIfItWasSet(t *testing.T) {
	for isSet, want := range map[bool]string{false: "move", true: "wait"} {
		if got := onLostCell(&limpetv1.WorkflowInfo{Name: "chat.say", ClassName: "chat", OnLost: "wait", OnLostIsSet: isSet}); got != want {
			t.Errorf("set %v: got %q, want %q", isSet, got, want)
		}
	}
}
