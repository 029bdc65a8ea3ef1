package demo

import (
	"errors"
	"testing"
)

func TestConversationsNoticeLostAndColdState(t *testing.T) {
	for name, c := range map[string]struct {
		replaced string
		second   reply
		err      error
		isRight  bool
		moves    int
	}{
		"stays warm":                   {"", reply{"a", 2, true}, nil, true, 0},
		"leaves a replaced worker":     {"a", reply{"b", 2, false}, nil, true, 1},
		"moves to the new process":     {"a", reply{"a", 2, false}, nil, true, 1},
		"moves without its history":    {"a", reply{"b", 1, false}, nil, false, 0},
		"leaves a worker that is well": {"b", reply{"b", 2, false}, nil, false, 0},
		"is cold on its worker":        {"", reply{"a", 2, false}, nil, false, 0},
		"fails":                        {"", reply{}, errors.New("failed"), false, 0},
	} {
		chats := &Conversations{replaced: c.replaced}
		isRight := chats.record(0, reply{"a", 1, false}, nil) && chats.record(0, c.second, c.err)
		if _, err := chats.Summary(); isRight != c.isRight || (err == nil) != c.isRight || chats.moves != c.moves {
			t.Errorf("a conversation that %s: got %v with %d moves and the problem %v, want %v with %d", name, isRight, chats.moves, err, c.isRight, c.moves)
		}
	}
}
