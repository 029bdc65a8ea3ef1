package session

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/keymeta"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// SkippedOutput is the output of a skipped task.
const SkippedOutput = `{"skipped":true}`

// newStartMessage returns the message that starts the current attempt of t. The worker must return the proof in its reports.
// newStartMessage returns nil if the view doesn't contain the run or its workflow version.
func newStartMessage(view state.View, t *state.TaskRun, proof string) *compat.AssignedAction {
	run, task, ok := findTask(view, t)
	if !ok {
		return nil
	}
	a := newTaskMessage(view, run, task, t)
	a.JobId, a.JobRunId = proof, proof
	a.ActionType = compat.ActionType_START_STEP_RUN
	setAttemptNumber(a, view, task, t, t.Attempt)
	if l, ok := view.DurableLog(t.ID); ok && l.Steps > 0 {
		a.AdditionalMetadata = new(addResumedFlag([]byte(a.GetAdditionalMetadata()), l.Worker == t.Worker))
	}
	a.ActionPayload = taskPayload(view, run, task, t)
	return a
}

// setAttemptNumber sets the number of the attempt in a message. Workers expect the number of retries. For a durable task,
// this doesn't include the times when the task had to leave its worker, so the message also has the number of the
// invocation, which does.
func setAttemptNumber(a *compat.AssignedAction, view state.View, task *definition.Task, t *state.TaskRun, attempt int32) {
	a.RetryCount = attempt
	if task.Durable {
		a.RetryCount, a.DurableTaskInvocationCount = view.RetryCount(t.ID, attempt), new(attempt+1)
	}
}

// addResumedFlag adds to the metadata of a durable task whether its worker has also run the previous attempt, and so may still
// have the local state of the run.
func addResumedFlag(metadata []byte, sameWorker bool) string {
	state := "cold"
	if sameWorker {
		state = "warm"
	}
	entry := `{"` + request.ResumedKey + `":"` + state + `"`
	if rest := bytes.TrimLeft(bytes.TrimPrefix(bytes.TrimSpace(metadata), []byte("{")), " \t\r\n"); len(rest) > 0 && rest[0] != '}' {
		return entry + "," + string(rest)
	}
	return entry + "}"
}

// newCancelMessage returns the message that cancels an attempt, or nil if the view doesn't contain the run or its workflow
// version.
func newCancelMessage(view state.View, t *state.TaskRun, attempt int32) *compat.AssignedAction {
	run, task, ok := findTask(view, t)
	if !ok {
		return nil
	}
	a := newTaskMessage(view, run, task, t)
	a.ActionType = compat.ActionType_CANCEL_STEP_RUN
	setAttemptNumber(a, view, task, t, attempt)
	return a
}

func findTask(view state.View, t *state.TaskRun) (*state.Run, *definition.Task, bool) {
	run, ok := view.Run(t.Run)
	if !ok {
		return nil, nil, false
	}
	version, ok := view.Version(t.Version)
	if !ok || t.Index >= len(version.Tasks) {
		return nil, nil, false
	}
	return run, &version.Tasks[t.Index], true
}

// newTaskMessage returns a message to a worker, with the fields that all such messages have. SDKs use the ids of the job, the
// job run and the task only to send them back in their reports.
func newTaskMessage(view state.View, run *state.Run, task *definition.Task, t *state.TaskRun) *compat.AssignedAction {
	id := string(t.ID)
	a := &compat.AssignedAction{
		TenantId:          string(t.Tenant),
		WorkflowRunId:     string(t.Run),
		JobId:             id,
		JobName:           task.Name,
		JobRunId:          id,
		TaskId:            id,
		TaskRunExternalId: id,
		ActionId:          task.Action,
		TaskName:          task.Name,
		Priority:          run.Priority,
		WorkflowId:        new(string(run.Workflow)),
		WorkflowVersionId: new(string(run.Version)),
		TaskInsertedAt:    timestamppb.New(time.Unix(0, run.CreatedWall)),
	}
	// One SDK ignores the whole message unless this field is missing or an object with at least one entry.
	if metadata := taskMetadata(view, run, t); len(metadata) > 0 && string(metadata) != "{}" {
		a.AdditionalMetadata = new(string(metadata))
	}
	if run.ParentRun != "" {
		a.ParentWorkflowRunId = new(string(run.ParentRun))
	}
	if run.EventID != "" {
		a.TriggeringEventExternalId = new(run.EventID)
		a.TriggeringEventKey = new(run.EventKey)
	}
	if run.ParentTaskRun != "" {
		a.ChildWorkflowIndex = new(run.ChildIndex)
		a.ChildWorkflowKey = childKey(run)
	}
	return a
}

// taskMetadata returns the metadata of the run, with the entries of the sticky key and the user of a ticket. It leaves out limpet.key,
// limpet.release and limpet.worker, because some SDKs copy the metadata to the children of the task.
func taskMetadata(view state.View, run *state.Run, t *state.TaskRun) []byte {
	const maxPinEntries = 10
	pin := make([]keymeta.Entry, 0, maxPinEntries)
	add := func(name, value string) { pin = append(pin, keymeta.Entry{Name: name, Value: value}) }
	if run.UsesKey() && t.KeyState != 0 { // the entries are sorted by name
		if id := fsm.CallID(view, run); id != "" && (run.IsTimerCall() || id != string(run.ID)) {
			add(limpetv1.MetadataPinCall, id)
		}
		if view.HasChildKeys(t.ID) && view.IsCall(t) {
			add(limpetv1.MetadataPinChildren, "true")
		}
		if t.Commits {
			add(limpetv1.MetadataPinCursor, view.CursorForCall(run).String())
		}
		if t.KeyState != state.KeyAway {
			add(limpetv1.MetadataPinFence, strconv.FormatInt(t.Fence, 10))
		}
		add(limpetv1.MetadataPinKey, run.Sticky.ID.Key())
		if fsm.IsLastCall(view, run, t) {
			add(limpetv1.MetadataPinLast, "true")
		}
		if k, isStored := view.StoredKey(run.Sticky.ID); isStored && k.Note != nil {
			add(limpetv1.MetadataPinNote, k.Note.JSON)
		}
		add(limpetv1.MetadataPinState, t.KeyState.String())
		if view.CountMethodSteps(t.ID) > 0 {
			add(limpetv1.MetadataPinSteps, "true")
		}
		if run.Sticky.User != "" {
			add(limpetv1.MetadataPinUser, run.Sticky.User)
		}
		if t.Commits {
			add(limpetv1.MetadataPinVersion, view.StoredVersion(run.Sticky.ID))
		}
	}
	if run.FreesKey() && view.IsStoredClass(run.Tenant, run.Sticky.ID.Space()) {
		add(limpetv1.MetadataPinVersion, view.StoredVersion(run.Sticky.ID))
	}
	if len(pin) == 0 && !keymeta.MayHaveEntry(run.Metadata) {
		return run.Metadata
	}
	return keymeta.Replace(run.Metadata, pin)
}

// childKey returns the key that the parent gave to its child, or nil if it gave only an index or nothing.
func childKey(run *state.Run) *string {
	key := run.GivenChildKey()
	if key == "#"+strconv.Itoa(int(run.ChildIndex)) || key == string(run.ID) || key == "" {
		return nil
	}
	return &key
}

// taskPayload returns the JSON object that a task receives. It copies the input and the outputs of the parents byte for
// byte, because decoding and encoding them again would change large numbers.
func taskPayload(view state.View, run *state.Run, task *definition.Task, t *state.TaskRun) string {
	version := view.MustVersion(t.Version)
	sdk := ""
	if w, ok := view.Worker(t.Worker); ok {
		sdk = w.SDK
	}
	const fixedBytes = 128 // the names of the fields, and their values if they are empty
	var b bytes.Buffer
	b.Grow(fixedBytes + len(run.Input))
	b.WriteString(`{"input":`)
	b.Write(bytesOrDefault(run.Input, "{}"))
	b.WriteString(`,"triggered_by":"manual","parents":`)
	writeObject(&b, task.Parents, func(i int) (string, []byte) {
		p, ok := view.TaskRun(run.Tasks[i])
		switch {
		case ok && p.Status == state.Completed:
			return version.Tasks[i].Name, adaptOutputForSDK(sdk, p.Output)
		case ok && p.Status == state.Skipped:
			return version.Tasks[i].Name, bytesOrDefault(p.Output, SkippedOutput)
		default:
			return "", nil
		}
	})
	b.WriteString(`,"triggers":`)
	writeTriggers(&b, run, task, t)
	b.WriteString(`,"user_data":`)
	b.Write(jsonOrString(task.UserData))
	b.WriteString(`,"overrides":null`)
	if t.Index == version.OnFailure {
		b.WriteString(`,"step_run_errors":`)
		writeErrors(&b, view, run, version)
	}
	b.WriteByte('}')
	return b.String()
}

// minStartMessageSize returns a lower bound for the size of the message that starts t, in bytes. It is used before the message
// is built, because building one that is too large could copy the outputs of up to a thousand parents.
func minStartMessageSize(view state.View, t *state.TaskRun) int {
	run, task, ok := findTask(view, t)
	if !ok {
		return 0
	}
	n := len(run.Input) + len(run.Metadata) + len(run.FilterPayload)
	for _, i := range task.Parents {
		if p, ok := view.TaskRun(run.Tasks[i]); ok {
			n += len(p.Output)
		}
	}
	if version, ok := view.Version(t.Version); ok && t.Index == version.OnFailure {
		for _, id := range run.Tasks {
			if p, ok := view.TaskRun(id); ok && p.Status == state.Failed {
				n += len(call.ErrorText(p))
			}
		}
	}
	return n
}

// writeTriggers writes the payload of the event filter that started the run, or null if there was none. The payloads of
// the events that met the conditions of the task follow, by the keys of the conditions.
func writeTriggers(b *bytes.Buffer, run *state.Run, task *definition.Task, t *state.TaskRun) {
	if run.Filter == "" && len(t.Conds) == 0 {
		b.WriteString(`{"filter_payload":null}`)
		return
	}
	members := make([]int, 1, len(t.Conds)+1)
	members[0] = -1
	for i := range t.Conds {
		members = append(members, i)
	}
	seen := map[string]bool{}
	writeObject(b, members, func(i int) (string, []byte) {
		if i < 0 {
			if run.Filter == "" {
				return "filter_payload", []byte("null")
			}
			return "filter_payload", bytesOrDefault(run.FilterPayload, "{}")
		}
		c := &task.Conditions[i]
		if c.Kind != definition.CondEvent || t.Conds[i].State != state.CondMet || seen[c.Key] {
			return "", nil
		}
		seen[c.Key] = true
		return c.Key, bytesOrDefault(t.Conds[i].Data, "{}")
	})
}

// writeErrors writes the errors of the failed tasks, by task name. Only the on-failure task receives them.
func writeErrors(b *bytes.Buffer, view state.View, run *state.Run, version *state.Version) {
	all := make([]int, len(run.Tasks))
	for i := range all {
		all[i] = i
	}
	writeObject(b, all, func(i int) (string, []byte) {
		t, ok := view.TaskRun(run.Tasks[i])
		if !ok || t.Status != state.Failed {
			return "", nil
		}
		return version.Tasks[i].Name, jsonString(call.ErrorText(t))
	})
}

// writeObject writes a JSON object. It calls member for each index, and omits members whose value is nil.
func writeObject(b *bytes.Buffer, indices []int, member func(int) (name string, value []byte)) {
	b.WriteByte('{')
	first := true
	for _, i := range indices {
		name, value := member(i)
		if value == nil {
			continue
		}
		if !first {
			b.WriteByte(',')
		}
		first = false
		b.Write(jsonString(name))
		b.WriteByte(':')
		b.Write(value)
	}
	b.WriteByte('}')
}

func jsonOrString(text string) []byte {
	switch {
	case text == "":
		return []byte("null")
	case json.Valid([]byte(text)):
		return []byte(text)
	default:
		return jsonString(text)
	}
}

// jsonString returns s as a JSON string. Marshalling a string can't fail.
func jsonString(s string) []byte {
	b, _ := json.Marshal(s)
	return b
}

func bytesOrDefault(raw []byte, empty string) []byte {
	if len(raw) == 0 {
		return []byte(empty)
	}
	return raw
}

func tooLargeText(size, limit int) string {
	return fmt.Sprintf("the task cannot be delivered: its input and the outputs of its parents have %d bytes together, but the limit is %d bytes; "+
		"store large data elsewhere and pass a reference to it", size, limit)
}

// findInvalidUTF8 returns which part of a message is not valid UTF-8, or "" if there is none. gRPC can't send such a
// message. Older versions accepted invalid texts, so logs and snapshots can still contain them.
func findInvalidUTF8(a *compat.AssignedAction) string {
	switch {
	case !utf8.ValidString(a.GetActionPayload()):
		return "input, or an output of a parent,"
	case !utf8.ValidString(a.GetAdditionalMetadata()):
		return "metadata"
	}
	return ""
}

// adaptOutputForSDK returns the output of a parent in a form that the SDK of the child's worker can read. If an output
// is not an object, the published Python SDK replaces the task's whole input with defaults. The TypeScript SDK treats
// null, false, 0 and "" as a missing output.
func adaptOutputForSDK(sdk string, output []byte) []byte {
	text := bytes.TrimSpace(output)
	switch {
	case len(text) == 0:
		return []byte("{}")
	case text[0] == '{', strings.EqualFold(sdk, compat.SDKS_GO.String()):
		return output
	case strings.EqualFold(sdk, compat.SDKS_TYPESCRIPT.String()):
		if word := string(text); word != "null" && word != "false" && word != "0" && word != `""` {
			return output
		}
	}
	return []byte("{}")
}
