package transport

// callStackSize is about the size of the stack that a call needs below the interceptor, in bytes.
const callStackSize = 6 << 10

// growStack makes the stack of the goroutine large enough for a call, while it has only a few frames. Otherwise, the
// runtime would double a new stack several times during the call, and adjust every frame each time.
//
//go:noinline
func growStack() {
	var frame [callStackSize]byte
	keep(&frame)
}

// keep prevents the compiler from removing the frame of growStack.
//
//go:noinline
func keep(*[callStackSize]byte) {}
