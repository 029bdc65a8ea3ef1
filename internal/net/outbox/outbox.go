// Package outbox collects items from many goroutines, so that one goroutine can send them in few messages.
package outbox

import (
	"runtime"
	"sync"

	"google.golang.org/protobuf/proto"
)

const (
	// batchBytes is the size at which a batch gets no further items. Nodes accept stream messages of twice this size.
	batchBytes = 32 << 10
	// itemOverhead is the size of the tag and the length before each item in a message.
	itemOverhead = 4
)

// Outbox is a queue without a limit, for one reader. It never delays an item to wait for others.
type Outbox[T proto.Message] struct {
	ready chan struct{}

	mu    sync.Mutex
	items []T
}

// New returns an empty outbox.
func New[T proto.Message]() *Outbox[T] { return &Outbox[T]{ready: make(chan struct{}, 1)} }

// Put adds an item. It doesn't block.
func (o *Outbox[T]) Put(item T) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.items = append(o.items, item)
	if len(o.items) == 1 {
		o.ready <- struct{}{}
	}
}

// Ready returns a channel that has a value while there are items. The reader must call Take once for each value.
func (o *Outbox[T]) Ready() <-chan struct{} { return o.ready }

// Take removes and returns the oldest items. It stops after the item with which they reach 32 KiB.
func (o *Outbox[T]) Take() []T {
	// One log entry wakes many callers. Yield, so that they can add their items first.
	runtime.Gosched()
	o.mu.Lock()
	defer o.mu.Unlock()
	n := 0
	for size := 0; n < len(o.items) && size < batchBytes; n++ {
		size += itemOverhead + proto.Size(o.items[n])
	}
	batch := o.items[:n:n]
	if o.items = o.items[n:]; len(o.items) > 0 {
		o.ready <- struct{}{}
	} else {
		o.items = nil
	}
	return batch
}
