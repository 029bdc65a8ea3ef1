package fsm_test

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm"
)

func TestImportReplacesOnlyUnchangedKeys(t *testing.T) {
	const (
		call    = "trigger s c.a sticky=c/1\n"
		park    = "release-key c/1\nfree c/1\npark c/1\n"
		changed = `CONFLICT key "c/1": STORED_KEY_EXISTS/CHANGED`
	)
	for name, c := range map[string]struct{ meanwhile, refusal string }{
		"unchanged":               {"", ""},
		"a call without a change": {call + "commit s.a", ""},
		"parked":                  {park, ""},
		"a field":                 {call + "commit s.a n=2", changed},
		"a field, and parked":     {call + "commit s.a n=2\n" + park, changed},
		"a new timer":             {call + "commit s.a timer:u=a/2h", changed},
		"the timer set again":     {call + "commit s.a timer:t=a/1h", changed},
		"the timer has started":   {"skip 1h\nsleep 0s", changed},
		"another import":          {"import c/1 replace n=1", changed},
		"deleted":                 {"delete-key c/1", `CONFLICT key "c/1": STORED_KEY_DELETED`},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, settingCall+"commit r.a n=1 timer:t=a/1h")
			exported, _ := p.m.Peek().StoredKey(testKeyID("c/1"))
			key := p.importedKey("c/1", "n=9")
			key.Revision = fsm.Revision(p.m.Peek(), exported)
			p.playText(c.meanwhile)
			command := importKeys(false, p.importedKey("c/new", "n=1"), key)
			command.GetImportStoredKeys().ReplaceUnchanged = true
			if c.refusal != "" {
				p.expectRefusal(p.withHeads(command), c.refusal)
				return
			}
			p.applyAll(p.withHeads(command))
			p.playText("load c/1\n? state c/1 => n=9")
		})
	}
}

func TestImportOfAnUnchangedKeyKeepsItsRenewal(t *testing.T) {
	p := newStoredPlayer(t, settingCall+"commit r.a n=1 keep=10s")
	exported, _ := p.m.Peek().StoredKey(testKeyID("c/1"))
	key := p.importedKey("c/1", "n=9")
	key.Revision, key.ExpiresUnixMs = fsm.Revision(p.m.Peek(), exported), 11_000
	p.playText("sleep 5s\ntrigger s c.a sticky=c/1\ncommit s.a keep=10s")
	command := importKeys(false, key)
	command.GetImportStoredKeys().ReplaceUnchanged = true
	p.applyAll(command)
	p.playText("sleep 9s\n? state c/1 => n=9\nsleep 1s\n? state c/1 => none")
}
