// Package timerslack lets Linux end the short sleeps of this process a little later.
//
// Whenever a message wakes a Go process, the runtime's monitor thread polls every 20 µs until the process is idle again.
// In a virtual machine, these polls take a quarter of the processor time of an idle node. Messages and disk writes still
// wake their threads at once.
package timerslack

import "time"

// slack is how late a sleep may end. It must stay short, because an idle thread also sleeps briefly before it takes
// work from a busy one.
const slack = 500 * time.Microsecond

// Raise raises the timer slack of all present and future threads. It keeps a slack that differs from the system's
// default, such as TimerSlackNSec of systemd. It does nothing on other systems than Linux, and in a build with cgo.
func Raise() { replaceDefault(slack) }
