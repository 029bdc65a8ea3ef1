package limpet

import (
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
)

// panicError is a panic of a method or hook.
type panicError struct {
	value any
	stack string
}

// Error returns the value of the panic, and the stack trace.
func (p panicError) Error() string { return fmt.Sprintf("panic: %v\n%s", p.value, p.stack) }

// recovered returns the error of fn, or an error with the stack if fn panics.
func recovered(fn func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = panicError{p, userStack(string(debug.Stack()))}
		}
	}()
	return fn()
}

// userStack reduces the stack trace of a panic to the user's code, and the other packages that this code has called. If no
// frame would remain, it keeps all frames. The first line always stays, because nodes recognize a stack trace by it.
func userStack(stack string) string {
	library := reflect.TypeFor[Worker]().PkgPath()
	lines := strings.Split(stack, "\n")
	var frames []string
	for i := 1; i+1 < len(lines) && !strings.HasPrefix(lines[i], library+".recovered("); i++ {
		function, place := lines[i], lines[i+1]
		if strings.HasPrefix(place, "\t") && !hasAnyPrefix(function, library+".", library+"/internal/", "panic(", "runtime.", "runtime/debug.") {
			frames = append(frames, function, place)
		}
	}
	if len(frames) == 0 {
		return stack
	}
	return lines[0] + "\n" + strings.Join(frames, "\n")
}

func hasAnyPrefix(text string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(text, prefix) })
}
