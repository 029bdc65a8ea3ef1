package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// modelSlotTypes are the types of slots that workers have.
var modelSlotTypes = [...]string{"default", "gpu"}

// modelSlots contains a number of slots for each type in modelSlotTypes.
type modelSlots [len(modelSlotTypes)]int32

// fitsInto reports whether the slots in room are enough for s.
func (s modelSlots) fitsInto(room modelSlots) bool {
	for i := range s {
		if s[i] > room[i] {
			return false
		}
	}
	return true
}

func (s modelSlots) plus(o modelSlots) modelSlots {
	for i := range s {
		s[i] += o[i]
	}
	return s
}

func (s modelSlots) request() []*limpetv1.SlotRequest {
	var out []*limpetv1.SlotRequest
	for i, units := range s {
		if units > 0 {
			out = append(out, &limpetv1.SlotRequest{Type: modelSlotTypes[i], Units: units})
		}
	}
	return out
}

// modelWorkflow is a workflow, with all versions of it that the script may register.
type modelWorkflow struct {
	name     string
	known    bool   // the workflow was registered at least once
	id       string // empty if the workflow is not registered
	versions []*modelVersion
	latest   *modelVersion
	onLost   definition.OnLost
	pause    *modelPause // nil if the workflow is not paused
}

// modelVersion is one definition of a workflow.
type modelVersion struct {
	flow     *modelWorkflow
	name     string
	id       string // empty if the version is not registered
	sticky   definition.Strategy
	priority int32
	tasks    []*modelTaskDef
	trigger  string // key of events that start a run, possibly with a *
	crons    []string
	filters  []*modelFilter // declared by this version
}

// modelTaskDef is a task of a version.
type modelTaskDef struct {
	name, action                      string
	parents                           []int
	onFailure                         bool
	retries                           int32
	backoff                           int64 // the delay in seconds is backoff to the power of the number of failures
	scheduleTimeout, executionTimeout time.Duration
	slots                             modelSlots
	wishes                            []modelWish
	conditions                        []modelCondition
}

// modelLabel is the value of a label: a number, or a text.
type modelLabel struct {
	number int64
	text   string
}

func (l modelLabel) proto(key string) *limpetv1.Label {
	return &limpetv1.Label{Key: key, Text: l.text, Number: l.number, IsNumber: l.text == ""}
}

// modelWish is a worker label that a task prefers or requires.
type modelWish struct {
	key        string
	comparator limpetv1.Comparator
	value      modelLabel
	required   bool
	weight     int
}

// isMetBy reports whether the labels of a worker meet the wish. A worker without the label meets only NOT_EQUAL. Texts
// can only be equal or not equal, and are never equal to a number.
func (w modelWish) isMetBy(labels map[string]modelLabel) bool {
	have, known := labels[w.key]
	equal := known && have == w.value
	numbers := known && have.text == "" && w.value.text == ""
	switch w.comparator {
	case limpetv1.Comparator_COMPARATOR_EQUAL:
		return equal
	case limpetv1.Comparator_COMPARATOR_NOT_EQUAL:
		return !equal
	case limpetv1.Comparator_COMPARATOR_GREATER:
		return numbers && have.number > w.value.number
	case limpetv1.Comparator_COMPARATOR_GREATER_OR_EQUAL:
		return numbers && have.number >= w.value.number
	case limpetv1.Comparator_COMPARATOR_LESS:
		return numbers && have.number < w.value.number
	case limpetv1.Comparator_COMPARATOR_LESS_OR_EQUAL:
		return numbers && have.number <= w.value.number
	}
	return false
}

func protoWishes(wishes []modelWish) []*limpetv1.LabelWish {
	var out []*limpetv1.LabelWish
	for _, w := range wishes {
		out = append(out, &limpetv1.LabelWish{Label: w.value.proto(w.key), Comparator: w.comparator, Required: w.required, Weight: int32(w.weight)})
	}
	return out
}

// newModel draws workflows and workers, and registers the workers.
func newModel(t *testing.T, rt *rapid.T, played map[string]int) *model {
	t.Helper()
	m := &model{rt: rt, answerCounts: played, settings: defaultModelSettings()}
	m.testCluster = newTestCluster(t)
	m.t = modelTB{t, m}
	for i := range 4 {
		f := &modelWorkflow{name: fmt.Sprintf("w%d", i)}
		for j := range 2 {
			f.versions = append(f.versions, m.drawVersion(f, fmt.Sprintf("%s/%d", f.name, j+1)))
		}
		m.flows = append(m.flows, f)
	}
	for i := range m.draw(1, 4, "workers") {
		p := &modelWorkerHost{name: string(rune('A' + i)), usesRubySDK: m.oneIn(8, "ruby")}
		if m.oneIn(2, "has an identity") {
			p.identity, p.hidesIncarnation = "place-"+p.name, m.oneIn(4, "silent")
		}
		m.workerHosts = append(m.workerHosts, p)
		m.startProcess(p)
		m.attach(m.workers[len(m.workers)-1], "node-1", true)
	}
	return m
}

func (m *model) drawVersion(f *modelWorkflow, name string) *modelVersion {
	v := &modelVersion{flow: f, name: name, sticky: definition.Strategy(m.draw(0, 2, "sticky")), priority: int32(m.draw(0, 3, "default priority"))}
	n := m.draw(1, 3, "tasks")
	for i := range n {
		d := m.drawTask(f, fmt.Sprintf("t%d", i))
		for p := range i {
			if m.oneIn(2, "parent") {
				d.parents = append(d.parents, p)
			}
		}
		v.tasks = append(v.tasks, d)
	}
	if m.oneIn(4, "on failure") {
		d := m.drawTask(f, "fail")
		d.onFailure, d.conditions = true, nil
		v.tasks = append(v.tasks, d)
	}
	if m.oneIn(3, "cron") {
		v.crons = modelCrons[m.draw(0, 1, "first cron"):]
	}
	if m.oneIn(3, "event trigger") {
		v.trigger = rapid.SampledFrom([]string{"go", "go*", "*"}).Draw(m.rt, "key")
		for range m.draw(0, 2, "filters") * m.draw(0, 1, "filtered") {
			v.filters = append(v.filters, m.drawFilter(f))
		}
	}
	return v
}

func (m *model) drawTask(f *modelWorkflow, name string) *modelTaskDef {
	d := &modelTaskDef{name: name, action: f.name + ":" + name, retries: int32(m.draw(0, 2, "retries")), slots: modelSlots{1, 0}}
	if m.oneIn(4, "other slots") {
		d.slots = rapid.SampledFrom([]modelSlots{{2, 0}, {1, 1}, {0, 1}, {0, 2}}).Draw(m.rt, "slots")
	}
	if m.oneIn(4, "backoff") {
		d.backoff = 2
	}
	if m.oneIn(4, "own timeouts") {
		d.scheduleTimeout, d.executionTimeout = 7*time.Second, 3*time.Second
	}
	if m.oneIn(4, "labels") {
		d.wishes = m.drawWishes()
	}
	if m.oneIn(4, "conditions") {
		d.conditions = m.drawConditions()
	}
	return d
}

func (m *model) drawLabels() map[string]modelLabel {
	out := map[string]modelLabel{}
	if m.oneIn(2, "zone") {
		out["zone"] = rapid.SampledFrom([]modelLabel{{text: "north"}, {text: "south"}, {number: 2}}).Draw(m.rt, "zone is")
	}
	if m.oneIn(2, "memory") {
		out["memory"] = modelLabel{number: int64(m.draw(1, 3, "memory is"))}
	}
	return out
}

func (m *model) drawWishes() []modelWish {
	w := modelWish{
		key: "memory", value: modelLabel{number: 2}, comparator: limpetv1.Comparator(m.draw(0, 5, "comparator")),
		required: m.oneIn(2, "required"), weight: 10 * m.draw(1, 3, "weight"),
	}
	if m.oneIn(2, "of the zone") {
		w.key, w.value = "zone", modelLabel{text: "north"}
	}
	return []modelWish{w}
}

// text returns the definition as a line of the script.
func (v *modelVersion) text() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s", v.name, v.sticky)
	if v.priority != 0 {
		fmt.Fprintf(&b, " priority=%d", v.priority)
	}
	if v.trigger != "" {
		fmt.Fprintf(&b, " on=%s", v.trigger)
	}
	for _, x := range v.filters {
		fmt.Fprintf(&b, " filter{scope=%s team=%q}", x.scope, x.team)
	}
	for _, d := range v.tasks {
		b.WriteString("  " + d.text(v))
	}
	return b.String()
}

func (d *modelTaskDef) text(v *modelVersion) string {
	names := []string{d.name}
	for _, p := range d.parents {
		names = append(names, v.tasks[p].name)
	}
	out := strings.Join(names, "<")
	add := func(on bool, format string, args ...any) {
		if on {
			out += " " + fmt.Sprintf(format, args...)
		}
	}
	add(d.retries > 0, "retries=%d", d.retries)
	add(d.backoff > 0, "backoff=%d", d.backoff)
	add(d.executionTimeout > 0, "schedule=%s timeout=%s", d.scheduleTimeout, d.executionTimeout)
	add(d.slots != modelSlots{1, 0}, "slots=%v", d.slots)
	for _, w := range d.wishes {
		add(true, "%s", w.text())
	}
	for _, c := range d.conditions {
		add(true, "%s", c.text())
	}
	return "(" + out + ")"
}

func (w modelWish) text() string {
	how := strings.ToLower(strings.TrimPrefix(w.comparator.String(), "COMPARATOR_"))
	return fmt.Sprintf("label{%s %s %s required=%t weight=%d}", w.key, how, w.value, w.required, w.weight)
}

// String returns the value as text.
func (l modelLabel) String() string {
	if l.text != "" {
		return l.text
	}
	return fmt.Sprint(l.number)
}

// definition returns the encoded definition of the version.
func (v *modelVersion) definition(m *model) []byte {
	def := &limpetv1.WorkflowDefinition{Name: v.flow.name, Sticky: limpetv1.Strategy(v.sticky), DefaultPriority: v.priority}
	if v.trigger != "" {
		def.EventTriggers = []string{v.trigger}
	}
	for _, x := range v.filters {
		def.DefaultFilters = append(def.DefaultFilters, x.declaration())
	}
	def.CronTriggers = v.crons
	def.Description = v.name // so that no two definitions are equal
	for _, d := range v.tasks {
		t := &limpetv1.TaskDefinition{
			Name: d.name, Action: d.action, Retries: d.retries, BackoffFactorMilli: 1000 * d.backoff,
			ScheduleTimeout: int64(d.scheduleTimeout), ExecutionTimeout: int64(d.executionTimeout), Slots: d.slots.request(), Labels: protoWishes(d.wishes),
		}
		for _, p := range d.parents {
			t.Parents = append(t.Parents, v.tasks[p].name)
		}
		for i, c := range d.conditions {
			t.Conditions = append(t.Conditions, c.proto(i))
		}
		if d.onFailure {
			def.OnFailure = t
		} else {
			def.Tasks = append(def.Tasks, t)
		}
	}
	return marshal(m.t, def)
}

// missingActions lists the actions of all workflows that the list some doesn't contain.
func (m *model) missingActions(some []string) string {
	var out []string
	for _, f := range m.flows {
		for _, a := range f.actions() {
			if !slices.Contains(some, a) {
				out = append(out, a)
			}
		}
	}
	if len(out) == 0 {
		return "all actions"
	}
	return "all actions but " + strings.Join(out, " ")
}

// actions returns the actions of all versions of the workflow.
func (f *modelWorkflow) actions() []string {
	var out []string
	for _, v := range f.versions {
		for _, d := range v.tasks {
			out = append(out, d.action)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
