package limpet

import "testing"

func TestUserStack(t *testing.T) {
	const (
		title    = "goroutine 7 [running]:"
		library  = "\ngithub.com/limpet-dev/limpet/client.StreamValue(0x1)\n\tclient/class.go:27 +0x1"
		recovery = "\nruntime/debug.Stack()\n\tdebug/stack.go:26 +0x5e\ngithub.com/limpet-dev/limpet/client.recovered.func1()\n\tclient/class_panic.go:24\npanic({0x1, 0x2})\n\truntime/panic.go:860 +0x13a"
		callback = "\nmain.Item.MarshalJSON()\n\t/app/item.go:5"
		user     = "\nstrings.Repeat(...)\n\tstrings/strings.go:9\nmain.(*Chat).Say(0x1)\n\t/app/chat.go:12 +0x2"
		outer    = library + "\ngithub.com/limpet-dev/limpet/client.recovered(0x1)\n\tclient/class_panic.go:27\nmain.intercept()\n\t/app/main.go:3\n"
	)
	for stack, want := range map[string]string{
		title + recovery + user + outer:                      title + user,
		title + recovery + callback + library + user + outer: title + callback + user,
		title + recovery + outer:                             title + recovery + outer,
	} {
		if got := userStack(stack); got != want {
			t.Errorf("got %q for %q, want %q", got, stack, want)
		}
	}
}
