package session

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Streams can be open for months, and most evicted tasks never return to them.
func TestSessionForgetsEvictedTasks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := &session{evictedTasks: map[state.TaskRunID]time.Time{"old": time.Now().Add(-evictedTaskDelay), "new": time.Now().Add(time.Hour)}}
		if err := s.cancelEndedAttempts(state.View{}, &state.Worker{}, nil); err != nil {
			t.Fatal(err)
		}
		if _, ok := s.evictedTasks["new"]; !ok || len(s.evictedTasks) != 1 {
			t.Errorf("the session remembers %v, want only the task that was evicted less than %v ago", s.evictedTasks, evictedTaskDelay)
		}
	})
}
