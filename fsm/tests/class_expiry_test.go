package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// parseStoredOptions returns the options that the word keep/TIME of a class describes, or nil.
func (p *scenarioPlayer) parseStoredOptions(words []string) *limpetv1.StoredOptions {
	for _, word := range words {
		if keep, ok := strings.CutPrefix(word, "keep/"); ok {
			return &limpetv1.StoredOptions{KeepMs: parseDuration(p.t, keep).Milliseconds()}
		}
	}
	return nil
}

// keepingWorker returns the line that starts a worker of the stored class c. The keep 0s means for ever.
func keepingWorker(name, keep string) string {
	return fmt.Sprintf("\nworker %s 5%s class.c=0,keep/%s\n", name, strings.TrimSuffix(storedWorker, "\n"), keep)
}

// keptKey leaves c/1 without a worker, after a call of the worker old, whose keep is a minute.
func keptKey() string {
	return storedMethods + keepingWorker("old", "1m") + "trigger r c.a sticky=c/1\ncommit r.a n=1 keep=1m\nrelease-key c/1\nfree c/1\n"
}

func TestKeysExpireByTheCurrentKeep(t *testing.T) {
	expires := func(name string, wait time.Duration, text string) deadlineCase {
		return deadlineCase{name, arrangeWithText(wait, keptKey()+text), "state c/1", "n=1", "none"}
	}
	checkDeadlines(t, []deadlineCase{
		expires("without a deploy", time.Minute, ""),
		expires("after a deploy has raised it", 90*time.Second, "sleep 30s"+keepingWorker("new", "2m")),
		expires("after two such deploys", time.Minute, keepingWorker("new", "2m")+"sleep 1m\nsleep 30s"+keepingWorker("newer", "3m")+"sleep 30s"),
		expires("when an old worker has started last", 2*time.Minute, keepingWorker("new", "2m")+keepingWorker("restarted", "1m")),
		expires("after a call at an old worker", 2*time.Minute, "trigger s c.a sticky=c/1"+keepingWorker("new", "2m")+"commit s.a keep=1m"),
		expires("when no worker is left", 2*time.Minute, keepingWorker("new", "2m")+"lose old\nlose new"),
		expires("after a rollback", time.Minute, keepingWorker("new", "2m")+"lose new"),
		expires("but not earlier after a deploy has lowered it", time.Minute, keepingWorker("new", "10s")+"lose old"),
		expires("by the lower one after the next call", 10*time.Second, keepingWorker("new", "10s")+"lose old\ntrigger s c.a sticky=c/1\ncommit s.a keep=10s"),
		expires("when it has come back after its removal", time.Hour, keepingWorker("new", "0s")+"sleep 1m\nlose new"),
		expires("at the time of an import", 10*time.Second, "import c/1 replace n=1 keep=10s"+keepingWorker("new", "10s")+"lose old"),
	})
}

func TestKeyStaysAfterItsKeepWasRemoved(t *testing.T) {
	playWithRestores(t, keptKey()+keepingWorker("new", "0s"), []scenario{
		{"in memory", "sleep 1m\nsleep 2h\nskip 1000h\nsleep 0s\n? state c/1 => n=1"},
		{"without workers", "lose old\nlose new\nskip 1000h\nsleep 0s\nskip 9000h\nsleep 0s\n? state c/1 => n=1"},
		{"on the disk, where it stays", "park c/1\nsleep 2m\nload c/1\n? place c/1 => parked...\nload c/1\n? state c/1 => n=1"},
		{"on the disk, when a call arrives", "park c/1\nsleep 2m\ntrigger s c.a sticky=c/1\nload c/1\nsleep 0s\n? state c/1 => n=1"},
	})
}

func TestParkedKeyExpiresByTheCurrentKeep(t *testing.T) {
	playWithRestores(t, keptKey()+"park c/1\n", []scenario{
		{"after a deploy", keepingWorker("new", "2m") + "sleep 119s\nload c/1\n? place c/1 => parked...\nsleep 1s\nload c/1\n? place c/1 => none"},
		{"before a late call", keepingWorker("new", "2m") + "sleep 2m\ntrigger s c.a sticky=c/1\nload c/1\n? state c/1 => none"},
	})
}

func TestRestoreStartsKeepAgain(t *testing.T) {
	const restore = "sleep 50s\nrestore-backup\n"
	for name, text := range map[string]string{
		"in memory":           restore + "sleep 59s\n? state c/1 => n=1\nsleep 1s\n? state c/1 => none",
		"twice":               restore + restore + "sleep 59s\n? state c/1 => n=1\nsleep 1s\n? state c/1 => none",
		"with a later deploy": restore + keepingWorker("new", "2m") + "sleep 119s\n? state c/1 => n=1\nsleep 1s\n? state c/1 => none",
		"on the disk":         "park c/1\n" + restore + "sleep 59s\nload c/1\n? place c/1 => parked...\nsleep 1s\nload c/1\n? place c/1 => none",
	} {
		t.Run(name, func(t *testing.T) { newStoredPlayer(t, keptKey()).playText(text) })
	}
}

func TestDateOfAnImportAppliesInAClassWithoutKeep(t *testing.T) {
	p := newStoredPlayer(t, storedMethods+keepingWorker("one", "0s"))
	k := p.importedKey("c/1", "n=1")
	k.ExpiresUnixMs = time.Minute.Milliseconds()
	p.applyAll(importKeys(false, k))
	p.playText("sleep 59s\n? state c/1 => n=1\nsleep 1s\n? state c/1 => none")
}

func TestKeyOfLevel10ExpiresByTheCurrentKeep(t *testing.T) {
	for keep, wait := range map[string]string{"1m": "29s", "2m": "89s"} {
		p := &scenarioPlayer{testCluster: newTestClusterAt(t, 10)}
		p.playText(keptKey() + "sleep 30s")
		p.applyAll(raiseLevel(11))
		p.playText(keepingWorker("new", keep) + "sleep " + wait + "\n? state c/1 => n=1\nsleep 1s\n? state c/1 => none")
	}
}
