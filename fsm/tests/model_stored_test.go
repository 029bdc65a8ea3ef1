package fsm_test

import (
	"cmp"
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// changeStoredKey imports or deletes a stored key. The model has no classes, so no call uses the key.
func (m *model) changeStoredKey() {
	i := m.draw(0, len(m.storedKeys)-1, "stored key")
	key := fmt.Sprint(i)
	if m.oneIn(3, "delete the stored key") {
		m.applyAndCompare(m.withHeads(deleteKeys("stored", key)), func() modelAnswer {
			if m.storedKeys[i] == "" {
				return repeatedAnswer()
			}
			m.storedKeys[i] = ""
			return acceptedAnswer(key)
		}, "delete the stored key %s", key)
	} else {
		value, replace := fmt.Sprintf("%s=%d", []string{"a", "b"}[m.draw(0, 1, "field")], len(m.script)), m.oneIn(2, "replace")
		changes, lists := []string{value}, "none"
		if part := fmt.Sprint(len(m.script), "/1"); m.oneIn(2, "upload a list") {
			m.applyAndCompare(m.uploadPart("stored/"+key, part, "items:"+value), func() modelAnswer { return acceptedAnswer() }, "upload %s for the stored key %s", value, key)
			changes, lists = append(changes, "upload="+part), value
		}
		m.applyAndCompare(m.withHeads(importKeys(replace, m.importedKey("stored/"+key, changes...))), func() modelAnswer {
			if m.storedKeys[i] != "" && !replace {
				return refusedAnswer(fsm.CodeConflict)
			}
			m.storedKeys[i] = value + " " + lists
			return acceptedAnswer()
		}, "import %s into the stored key %s (replace: %t)", value, key, replace)
	}
	m.moveStoredKey("stored/" + key)
	for i, want := range m.storedKeys {
		k, _ := m.keys().Get(testKeyID(fmt.Sprint("stored/", i)))
		if got := describeFields(k) + " " + m.describeLists(k); got != cmp.Or(want, " none") {
			m.failWithScript("the stored key %d has %q, want %q", i, got, want)
		}
	}
}

// moveStoredKey may park or load a key, which must not change its data.
func (m *model) moveStoredKey(name string) {
	moves := map[string]fsm.Command{"resident": parkKeys(name), "parked": m.loadKeys(name)}
	if place := m.describePlace(testKeyID(name)); moves[place] != nil && m.oneIn(2, "move the stored key") {
		m.applyAndCompare(moves[place], func() modelAnswer { return acceptedAnswer() }, "move the %s key %s", place, name)
		m.moveStoredKey(name)
	}
}

// putRandomStep sends a command about the step of a method. The model has no calls, so each one is refused.
func (m *model) putRandomStep() {
	t := m.pickTask()
	if t == nil {
		return
	}
	attempt := max(0, t.attempt-int32(m.draw(0, 1, "earlier")))
	c := putStep(t.id, attempt, &limpetv1.MethodStep{Name: "n", Count: 1, Status: limpetv1.MethodStep_STARTED})
	switch m.draw(0, 4, "command") {
	case 3:
		c = putNote(t.id, attempt, "1")
	case 4:
		m.applyAndCompare(settleHeldCalls(false, t.id), func() modelAnswer { return modelAnswer{ignored: true} }, "release %s, which isn't held", t.name())
		return
	case 1:
		c.Kind = &limpetv1.Command_MarkUnusedSteps{MarkUnusedSteps: &limpetv1.MarkUnusedSteps{TenantId: testTenant, TaskRunId: t.id, Attempt: attempt}}
	case 2:
		m.applyAndCompare(forgetStep("n", &limpetv1.ForgetStep{RunId: t.run.id}), func() modelAnswer {
			if m.run(t.run.id) == t.run && t.run.tasks[0].isHeld() {
				return refusedAnswer(fsm.CodeConflict)
			}
			return refusedAnswer(fsm.CodeNotFound)
		}, "forget a step of %s", t.name())
		return
	}
	m.applyAndCompare(c, func() modelAnswer {
		switch {
		case m.run(t.run.id) != t.run:
			return refusedAnswer(fsm.CodeNotFound)
		case attempt != t.attempt || !t.isHeld():
			return refusedAnswer(fsm.CodeStale)
		}
		return refusedAnswer(fsm.CodeInvalid)
	}, "%s, attempt %d, stores the step of a method", t.name(), attempt)
}

// changeRandomFolder sends a command about a folder or a resource. The model's workers have neither, so none changes anything.
func (m *model) changeRandomFolder() {
	isUnknown := func() modelAnswer { return refusedAnswer(fsm.CodeNotFound) }
	switch m.draw(0, 4, "command") {
	case 4:
		m.applyAndCompare(reportDiskSpace(&state.Worker{ID: state.WorkerID(m.nextID())}, nil), isUnknown, "an unknown worker reports its disk")
	case 3:
		claim := &limpetv1.ClaimResource{TenantId: testTenant, WorkerId: m.nextID(), Space: "stored", Key: "0", Amount: 1}
		m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_ClaimResource{ClaimResource: claim}}, isUnknown, "an unknown worker claims an amount")
	case 0:
		put := &limpetv1.PutFolder{TenantId: testTenant, WorkerId: m.nextID(), Space: "stored", Key: "0"}
		m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_PutFolder{PutFolder: put}}, isUnknown, "an unknown worker reports a folder")
	case 1:
		m.applyAndCompare(forgetDisk("a", ""), isUnknown, "forget an unknown disk")
	default:
		m.applyAndCompare(confirmRemovedFolders("a", "x"), func() modelAnswer { return repeatedAnswer() }, "confirm an unknown folder")
	}
}
