package limpet

import "testing"

func TestUserStack(t *testing.T) {
	const (
		title    = "goroutine 7 [running]:"
		library  = "\ngithub.com/limpet-dev/limpet/client.recovered(0x1)\n\tclient/class_panic.go:27 +0x1"
		recovery = "\nruntime/debug.Stack()\n\tdebug/stack.go:26 +0x5e" + library + "\npanic({0x1, 0x2})\n\truntime/panic.go:860 +0x13a"
		user     = "\nstrings.Repeat(...)\n\tstrings/strings.go:9\nmain.(*Chat).Say(0x1)\n\t/app/chat.go:12 +0x2"
		outer    = "\nmain.intercept()\n\t/app/main.go:3" + library + "\ncreated by sync.(*WaitGroup).Go in goroutine 1\n\tsync/waitgroup.go:238\n"
	)
	for stack, want := range map[string]string{
		title + recovery + user + library + outer:           "\n" + title + user,
		title + recovery + library + user + library + outer: "\n" + title + user,
		title + recovery + library + "\n":                   "",
	} {
		if got := userStack(stack); got != want {
			t.Errorf("got %q for %q, want %q", got, stack, want)
		}
	}
}
