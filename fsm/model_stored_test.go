package fsm_test

import (
	"fmt"

	"github.com/limpet-dev/limpet/fsm"
)

// changeStoredKey imports or deletes a stored key. The model has no classes, so no call uses the key.
func (m *model) changeStoredKey() {
	i := m.draw(0, len(m.storedKeys)-1, "stored key")
	key := fmt.Sprint(i)
	if m.oneIn(3, "delete the stored key") {
		m.applyAndCompare(deleteKeys("stored", key), func() modelAnswer {
			if m.storedKeys[i] == "" {
				return repeatedAnswer()
			}
			m.storedKeys[i] = ""
			return acceptedAnswer(key)
		}, "delete the stored key %s", key)
	} else {
		value, replace := fmt.Sprintf("%s=%d", []string{"a", "b"}[m.draw(0, 1, "field")], len(m.script)), m.oneIn(2, "replace")
		m.applyAndCompare(importKeys(replace, m.importedKey("stored/"+key, value)), func() modelAnswer {
			if m.storedKeys[i] != "" && !replace {
				return refusedAnswer(fsm.CodeConflict)
			}
			m.storedKeys[i] = value
			return acceptedAnswer()
		}, "import %s into the stored key %s (replace: %t)", value, key, replace)
	}
	for i, want := range m.storedKeys {
		if k, _ := m.m.Peek().StoredKey(testKeyID(fmt.Sprint("stored/", i))); describeFields(k) != want {
			m.failWithScript("the stored key %d has %q, want %q", i, describeFields(k), want)
		}
	}
}
