package top_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	tea "charm.land/bubbletea/v2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/top"
)

// fakeSource is a source with many workers, whose names contain control characters for terminals.
type fakeSource struct {
	workers int
	room    []*limpetv1.KeyRoom
	err     error
	drained []string
}

func (c *fakeSource) Look(context.Context) (*top.Cluster, error) {
	out := &top.Cluster{Status: &limpetv1.GetClusterStatusResponse{
		Leader: "node-1", AnsweredBy: "node-2", Nodes: []*limpetv1.NodeInfo{{Name: "node-1", State: "leader", Term: 3, Seq: 9}, {Name: "node-2", State: "follower", Seq: 7}, {Name: "node-3", Error: "refused"}},
	}}
	for i := range c.workers {
		out.Workers = append(out.Workers, &limpetv1.WorkerInfo{
			Id: fmt.Sprintf("id-%d", i), Name: fmt.Sprintf("gpu-%d\x1b[2J", i), Lease: "live", Mode: "active", Node: "node-1", Slots: []*limpetv1.SlotInfo{{Type: "default", Used: 1, Total: 100}},
		})
	}
	out.Runs = []*limpetv1.RunInfo{{Id: "0197a2c4-0000-7000-8000-000000000001", Workflow: strings.Repeat("long", 50), Status: "RUNNING"}}
	if out.KeyRoom = c.room; c.room != nil {
		out.Runs[0].StickyKey = "chat/17"
		out.Status.Parked = 1
		out.Waiting = []*limpetv1.WaitingGroup{
			{Code: "CONCURRENCY_LIMIT", Subject: "chat", Count: 2}, {Code: "PIN_WORKER_FULL", Subject: "chat", Count: 1}, {Code: "CONCURRENCY_LIMIT", Count: 7},
		}
	}
	return out, c.err
}

func (c *fakeSource) Describe(_ context.Context, kind top.Kind, id string) (string, error) {
	return "all of " + string(kind) + " " + id, nil
}
func (c *fakeSource) Logs(context.Context, string) (string, error) { return "a line", nil }
func (c *fakeSource) Drain(_ context.Context, id string) (string, error) {
	c.drained = append(c.drained, id)
	return "it drains", nil
}

// screen runs the model of `limpet top` without a terminal.
type screen struct {
	*testing.T

	model tea.Model
}

func openScreen(t *testing.T, c *fakeSource, width, height int) *screen {
	t.Helper()
	s := &screen{t, top.New(t.Context(), c)}
	s.sendMessage(tea.WindowSizeMsg{Width: width, Height: height})
	s.sendMessage(s.model.Init()())
	return s
}

// sendMessage sends a message to the model. For a key, it also sends the result of the command that the model returns.
func (s *screen) sendMessage(msg tea.Msg) {
	var next tea.Cmd
	s.model, next = s.model.Update(msg)
	if _, key := msg.(tea.KeyPressMsg); key && next != nil {
		s.model, _ = s.model.Update(next())
	}
}

func (s *screen) press(keys ...string) {
	special := map[string]rune{"esc": tea.KeyEscape, "enter": tea.KeyEnter, "down": tea.KeyDown, "tab": tea.KeyTab, "end": tea.KeyEnd}
	for _, k := range keys {
		if code, ok := special[k]; ok {
			s.sendMessage(tea.KeyPressMsg{Code: code})
		} else {
			s.sendMessage(tea.KeyPressMsg{Code: []rune(k)[0], Text: k})
		}
	}
}

var colourSequence = regexp.MustCompile(`\x1b\[\d*m`)

// expectText checks that the screen shows a text, and that all lines fit the terminal.
func (s *screen) expectText(want string, width, height int) {
	s.Helper()
	text := colourSequence.ReplaceAllString(s.model.View().Content, "")
	lines := strings.Split(text, "\n")
	for _, l := range lines {
		if output.TextWidth(l) > width || strings.Contains(l, "\x1b") {
			s.Errorf("a line does not fit %d columns, or contains an escape sequence: %q", width, l)
		}
	}
	if len(lines) != height || !strings.Contains(text, want) {
		s.Errorf("%d lines, want %d with %q:\n%s", len(lines), height, want, text)
	}
}

func TestTheScreenShowsKeysAndTheirRoom(t *testing.T) {
	room := []*limpetv1.KeyRoom{{Space: "kernel", Keys: 3, Max: 3, Waiting: 2}, {Space: "chat", Keys: 9, Idle: 4, IsUnlimited: true}}
	s := openScreen(t, &fakeSource{workers: 100, room: room}, 200, 24)
	s.expectText("waiting 3 ", 200, 24)
	s.expectText("kernel 3/3, 2 waiting | chat 9 (no limit), 4 idle", 200, 24)
	s.sendMessage(tea.KeyPressMsg{Code: '2', Text: "2"})
	s.expectText("chat/17", 200, 24)
}

func TestTheScreenFitsEveryTerminal(t *testing.T) {
	for _, size := range [][2]int{{80, 24}, {200, 50}} {
		s := openScreen(t, &fakeSource{workers: 100}, size[0], size[1])
		s.expectText("leader node-1  term 3  nodes 2/3", size[0], size[1])
		s.expectText("node-2 follower -2 (connected) | node-3 DOWN", size[0], size[1])
		s.expectText(`gpu-0\x1b[2J`, size[0], size[1])
		s.press("end")
		s.expectText("gpu-99", size[0], size[1])
		s.press("tab")
		s.expectText("RUNNING", size[0], size[1])
		s.press("3")
		s.expectText("no pins found", size[0], size[1])
		s.press("?")
		s.expectText("drain the selected worker", size[0], size[1])
	}
}

func TestKeyboardShortcuts(t *testing.T) {
	c := &fakeSource{workers: 30}
	s := openScreen(t, c, 80, 24)
	s.press("/", "g", "p", "u", "-", "7", "enter")
	s.expectText("/gpu-7", 80, 24)
	s.press("d")
	s.expectText("all of workers id-7", 80, 24)
	s.press("esc", "r")
	s.expectText("Drain worker id-7?", 80, 24)
	s.press("n")
	s.expectText("nothing was changed", 80, 24)
	s.press("r", "y")
	s.expectText("it drains", 80, 24)
	s.press("esc", "down", "r", "y", "2", "l")
	s.expectText("a line", 80, 24)
	if got := strings.Join(c.drained, " "); got != "id-7 id-1" {
		t.Errorf("drained the workers %q, want id-7 and id-1", got)
	}
}

func TestAClusterThatDoesNotAnswerStaysOnTheScreen(t *testing.T) {
	c := &fakeSource{workers: 3}
	s := openScreen(t, c, 80, 24)
	c.err = errors.New("no quorum")
	s.sendMessage(s.model.Init()())
	s.expectText("no answer: no quorum", 80, 24)
	s.expectText("gpu-2", 80, 24)
}
