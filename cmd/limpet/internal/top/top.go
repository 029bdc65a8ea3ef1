// Package top implements `limpet top`, which shows a cluster with its workers, pins and runs on one screen.
package top

import (
	"context"
	"time"

	tea "charm.land/bubbletea/v2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// RefreshInterval is the time between two updates of the screen.
const RefreshInterval = time.Second

// Kind is the type of the objects in a list.
type Kind string

// The lists, in the order of the keys 1 to 3 that select them.
const (
	Workers Kind = "workers"
	Runs    Kind = "runs"
	Pins    Kind = "pins"
)

// Cluster contains the data on the screen.
type Cluster struct {
	Status  *limpetv1.GetClusterStatusResponse
	Workers []*limpetv1.WorkerInfo
	Runs    []*limpetv1.RunInfo
	Pins    []*limpetv1.PinInfo
	KeyRoom []*limpetv1.KeyRoom
	Waiting []*limpetv1.WaitingGroup
}

// Source provides the data for the screen, and drains workers.
type Source interface {
	Look(ctx context.Context) (*Cluster, error)
	// Describe and Logs return texts with several lines. The texts must not contain control characters for the
	// terminal.
	Describe(ctx context.Context, kind Kind, id string) (string, error)
	Logs(ctx context.Context, run string) (string, error)
	// Drain starts to drain a worker, and returns a message for the user.
	Drain(ctx context.Context, worker string) (string, error)
}

// Model is the state of the screen.
type Model struct {
	ctx                       context.Context //nolint:containedctx // the context of the command, which all calls use
	source                    Source
	width, height             int
	cluster                   *Cluster // nil until the cluster has answered for the first time
	err                       error    // error of the latest update
	kind                      Kind
	selectedRow, firstVisible int // selected row, and first visible row
	filter                    string
	typingFilter              bool   // the user is typing the filter
	drainTarget               string // ID of the worker to drain, while the user is asked to confirm
	statusNote                string
	page                      *textPage // the open page; nil while a list is visible
}

// textPage is a text that covers the list, such as the logs of a run.
type textPage struct {
	title        string
	lines        []string
	firstVisible int
}

// New returns a screen that shows the list of workers.
func New(ctx context.Context, source Source) Model {
	return Model{ctx: ctx, source: source, kind: Workers}
}

type (
	refreshMsg struct{} // starts the next update
	clusterMsg struct {
		cluster *Cluster
		err     error
	}
	pageMsg struct {
		title, text string
		err         error
	}
	noteMsg string
)

// Init implements [tea.Model].
func (m Model) Init() tea.Cmd { return m.refresh }

func (m Model) refresh() tea.Msg {
	c, err := m.source.Look(m.ctx)
	return clusterMsg{c, err}
}

// Update implements [tea.Model].
func (m Model) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	switch msg := msg.(type) {
	case tea.WindowSizeMsg:
		m.width, m.height = msg.Width, msg.Height
	case refreshMsg:
		return m, m.refresh
	case clusterMsg:
		if m.err = msg.err; msg.err == nil {
			m.cluster = msg.cluster
		}
		m = m.moveSelection(0)
		return m, tea.Tick(RefreshInterval, func(time.Time) tea.Msg { return refreshMsg{} })
	case pageMsg:
		if msg.err != nil {
			m.statusNote = msg.err.Error()
			return m, nil
		}
		m.page = &textPage{title: msg.title, lines: linesOf(msg.text)}
	case noteMsg:
		m.statusNote = string(msg)
	case tea.KeyPressMsg:
		m.statusNote = ""
		switch {
		case msg.String() == "ctrl+c":
			return m, tea.Quit
		case m.typingFilter:
			return m.handleFilterKey(msg), nil
		case m.drainTarget != "":
			return m.handleConfirmKey(msg)
		case m.page != nil:
			return m.handlePageKey(msg), nil
		}
		return m.handleListKey(msg)
	}
	return m, nil
}

// handleFilterKey handles a key while the user types the filter.
func (m Model) handleFilterKey(key tea.KeyPressMsg) Model {
	switch key.String() {
	case "enter":
		m.typingFilter = false
	case "esc":
		m.typingFilter, m.filter = false, ""
	case "backspace":
		if r := []rune(m.filter); len(r) > 0 {
			m.filter = string(r[:len(r)-1])
		}
	default:
		m.filter += key.Text
	}
	return m.moveSelection(0)
}

// handleConfirmKey handles the key with which the user confirms or cancels a drain.
func (m Model) handleConfirmKey(key tea.KeyPressMsg) (tea.Model, tea.Cmd) {
	worker := m.drainTarget
	m.drainTarget = ""
	if key.String() != "y" {
		m.statusNote = "nothing was changed"
		return m, nil
	}
	return m, func() tea.Msg {
		text, err := m.source.Drain(m.ctx, worker)
		if err != nil {
			text = err.Error()
		}
		return noteMsg(text)
	}
}

// handlePageKey handles a key while a page is open.
func (m Model) handlePageKey(key tea.KeyPressMsg) Model {
	p := *m.page
	last := max(0, len(p.lines)-m.visibleRowCount())
	switch key.String() {
	case "esc", "q", "left":
		m.page = nil
		return m
	case "g", "home":
		p.firstVisible = 0
	case "G", "end":
		p.firstVisible = last
	default:
		p.firstVisible += m.scrollDistance(key)
	}
	p.firstVisible = min(max(0, p.firstVisible), last)
	m.page = &p
	return m
}

// scrollDistance returns the number of lines by which a key moves the selection or the page.
func (m Model) scrollDistance(key tea.KeyPressMsg) int {
	switch key.String() {
	case "down", "j":
		return 1
	case "up", "k":
		return -1
	case "pgdown", "ctrl+f", "space":
		return m.visibleRowCount()
	case "pgup", "ctrl+b":
		return -m.visibleRowCount()
	}
	return 0
}

// handleListKey handles a key while a list is visible.
func (m Model) handleListKey(key tea.KeyPressMsg) (tea.Model, tea.Cmd) {
	switch key.String() {
	case "q":
		return m, tea.Quit
	case "1":
		return m.selectList(Workers), nil
	case "2":
		return m.selectList(Runs), nil
	case "3":
		return m.selectList(Pins), nil
	case "tab":
		return m.selectList(map[Kind]Kind{Workers: Runs, Runs: Pins, Pins: Workers}[m.kind]), nil
	case "/":
		m.typingFilter, m.filter = true, ""
	case "esc":
		m.filter = ""
	case "?":
		m.page = &textPage{title: "Keyboard shortcuts", lines: linesOf(keyHelp)}
	case "g", "home":
		return m.moveSelection(-len(m.matchingRows().rows)), nil
	case "G", "end":
		return m.moveSelection(len(m.matchingRows().rows)), nil
	case "d", "enter", "l", "r":
		return m.runAction(key.String())
	default:
		return m.moveSelection(m.scrollDistance(key)), nil
	}
	return m.moveSelection(0), nil
}

func (m Model) selectList(kind Kind) Model {
	m.kind, m.selectedRow, m.firstVisible, m.filter = kind, 0, 0, ""
	return m
}

// runAction runs the action of a key on the selected row.
func (m Model) runAction(key string) (tea.Model, tea.Cmd) {
	l := m.matchingRows()
	if m.selectedRow >= len(l.ids) {
		return m, nil
	}
	id, kind := l.ids[m.selectedRow], m.kind
	switch key {
	case "r":
		if kind != Workers {
			m.statusNote = "only workers can be drained; press 1 to list them"
			return m, nil
		}
		m.drainTarget = id
		return m, nil
	case "l":
		if kind == Workers {
			m.statusNote = "only runs have logs; press 2 to list them"
			return m, nil
		}
		return m, func() tea.Msg {
			text, err := m.source.Logs(m.ctx, id)
			return pageMsg{"logs of run " + id, text, err}
		}
	}
	return m, func() tea.Msg {
		text, err := m.source.Describe(m.ctx, kind, id)
		return pageMsg{string(kind[:len(kind)-1]) + " " + id, text, err}
	}
}

// moveSelection moves the selection by a number of rows, and scrolls the list so that the selection stays visible.
func (m Model) moveSelection(by int) Model {
	room := m.visibleRowCount()
	m.selectedRow = max(0, min(m.selectedRow+by, len(m.matchingRows().rows)-1))
	m.firstVisible = min(max(m.firstVisible, m.selectedRow-room+1), m.selectedRow)
	return m
}
