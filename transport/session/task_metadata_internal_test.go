package session

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
)

func TestTaskMetadataOfStickyKey(t *testing.T) {
	for _, c := range []struct {
		name     string
		stage    state.KeyStage
		state    state.KeyState
		metadata string
		want     string
	}{
		{"warm", state.KeyStaying, state.KeyWarm, `{"limpet.key":"chat/17"}`, `{"limpet.pin.fence":"5","limpet.pin.key":"17","limpet.pin.state":"warm"}`},
		{"away", state.KeyStaying, state.KeyAway, `{"limpet.pin.fence":"9"}`, `{"limpet.pin.key":"17","limpet.pin.state":"away"}`},
		{"free run", state.KeyFreeing, state.KeyWarm, "", ""},
	} {
		run := &state.Run{Metadata: []byte(c.metadata), Sticky: &state.RunKey{ID: state.NewKeyID("t", "chat", "17"), Stage: c.stage}}
		if got := string(taskMetadata(state.New().View, run, &state.TaskRun{KeyState: c.state, Fence: 5})); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}
