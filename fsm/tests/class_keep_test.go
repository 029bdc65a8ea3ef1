package fsm_test

import "testing"

// A key with a timer doesn't expire. The rule stands in three places: for resident keys, in the index of parked keys, and where
// a call loads a parked key. Random scenarios seldom reach the last one.
func TestKeyWithATimerOutlivesItsKeep(t *testing.T) {
	const call = "trigger r c.a sticky=c/2\n"
	for name, timer := range map[string]string{"a delay": "timer:t=a/2h", "a date": "timer:t=a/@2h"} {
		t.Run(name, func(t *testing.T) {
			playWithRestores(t, parkedKey+"import c/2 n=2 keep=1s "+timer+"\n", []scenario{
				{"a call loads it", "sleep 1h\n" + call + `load c/2
					commit r.a m=1
					? state c/2 => m=1 n=2
					? timers c/2 => t set`},
				{"a retry loads it", call + `cancel r
					sleep 1h
					retry r continue
					load c/2
					? state c/2 => n=2
					? timers c/2 => t set`},
				{"a call loads it when the timer is due", "sleep 3h\n" + call + `load c/2
					? state c/2 => n=2
					? timers c/2 => t running`},
				{"the leader loads it", `
					sleep 1h
					load c/2
					? state c/2 => n=2
					? timers c/2 => t set`},
				{"an import loads it", `
					sleep 1h
					import c/2 n=3
					? state c/2 => n=2`},
				{"it is resident", "load c/2\nsleep 1h\n" + call + `commit r.a m=1
					? state c/2 => m=1 n=2
					? timers c/2 => t set`},
			})
		})
	}
}

func TestKeyWithAFailedTimerOutlivesItsKeep(t *testing.T) {
	playWithRestores(t, parkedKey, []scenario{{"a call loads it", `
		import c/2 n=2 keep=1ms timer:t=a/0s
		load c/2
		name-timer c/2 t fired
		fail fired.a
		release-key c/2
		free c/2
		park c/2
		? place c/2 => parked
		sleep 10ms
		trigger r c.a sticky=c/2
		load c/2
		commit r.a m=1
		? state c/2 => m=1 n=2`}})
}
