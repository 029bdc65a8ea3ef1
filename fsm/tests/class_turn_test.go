package fsm_test

import "testing"

// oneBusySlot leaves a running call of c/1 on a worker with one slot, which also has the idle key c/2.
const oneBusySlot = classWorkflows + `
	workflow hard HARD a:timeout=1h b<a
	workflow soft SOFT a:timeout=1h b<a
	worker one 1 hard soft` + classWorker + `
	trigger warm c.a sticky=c/2
	complete warm.a
	trigger busy c.a sticky=c/1
`

func TestCallWaitsForASlotInTheOrderOfTheQueue(t *testing.T) {
	const warm, cold, task = "trigger w c.a sticky=c/2\n", "trigger n c.a sticky=c/3\n", "trigger p plain\n"
	const ends = "complete busy.a\n"
	playWithRestores(t, oneBusySlot, []scenario{
		{"an earlier new key goes first", cold + warm + ends + "? n.a => ASSIGNED...\n? w.a => QUEUED...\ncomplete n.a\n? w.a => ASSIGNED..."},
		{"a later new key waits", warm + cold + ends + "? w.a => ASSIGNED...\n? n.a => QUEUED..."},
		{"a new key between two calls", warm + cold + "trigger next c.a sticky=c/1\n" + ends + "complete w.a\n? n.a => ASSIGNED...\n? next.a => QUEUED..."},
		{"an earlier task of a workflow goes first", task + warm + ends + "? p.a => ASSIGNED...\n? w.a => QUEUED..."},
		{"a later task of a workflow waits", warm + task + ends + "? w.a => ASSIGNED..."},
		{"an earlier SOFT task goes first", "trigger s soft desired=one\n" + warm + ends + "? s.a => ASSIGNED...\n? w.a => QUEUED..."},
		{"a later SOFT task waits", warm + "trigger s soft desired=one\n" + ends + "? w.a => ASSIGNED..."},
		{"a later HARD task waits", warm + "trigger h hard desired=one\n" + ends + "? w.a => ASSIGNED..."},
		{"a HARD task still goes before an earlier new key", cold + "trigger h hard desired=one\n" + warm + ends + "? h.a => ASSIGNED..."},
		{"a SOFT task still goes before an earlier new key", cold + "trigger s soft desired=one\n" + warm + ends + "? s.a => ASSIGNED..."},
		{"a HARD task behind a call keeps its precedence", task + warm + "trigger h hard desired=one\n" + ends + "complete w.a\n? h.a => ASSIGNED..."},
		{"a SOFT task behind a call keeps its precedence", task + warm + "trigger s soft desired=one\n" + ends + "complete w.a\n? s.a => ASSIGNED..."},
		{"a SOFT task before a call goes first, although another follows", task + "trigger s soft desired=one\n" + warm + "trigger t soft desired=one\n" + ends + "? s.a => ASSIGNED..."},
		{"a key without room holds back no call", "label one limpet.key.c=max=2\ntrigger first c.a sticky=c/2\n" + cold +
			"trigger next c.a sticky=c/1\n" + warm + ends + "complete first.a\n? next.a => ASSIGNED..."},
		{"a task for another worker holds back no call", "worker two 1 plain zone=b\ntrigger x plain label=zone:b\ntrigger y plain label=zone:b\n" + warm + ends + "? w.a => ASSIGNED..."},
		{"a draining worker keeps its slots for its keys", cold + warm + "drain-keys one UNTIL_IDLE\n" + ends + "? w.a => ASSIGNED..."},
	})
}

func TestSoftTaskOfALostWorkerGetsASlotAmongCalls(t *testing.T) {
	playWithRestores(t, oneBusySlot, []scenario{{"on a worker that the scheduler visits first", `
		worker two 1 soft
		trigger s soft
		pause two
		complete s.a
		lose two
		trigger w c.a sticky=c/2
		complete busy.a
		? s.b => ASSIGNED attempt=0 on one PIN_MOVED`}})
}
