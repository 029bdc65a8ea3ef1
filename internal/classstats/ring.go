package classstats

import "time"

// ring contains a value for each of the latest spans of time. The zero value is empty, and can't store values.
type ring[T any] struct {
	span  time.Duration
	slots []ringSlot[T]
}

type ringSlot[T any] struct {
	number int64 // of the span, counted from 1970
	value  T
}

func newRing[T any](span time.Duration, spans int) ring[T] {
	return ring[T]{span: span, slots: make([]ringSlot[T], spans)}
}

func (r *ring[T]) slotAt(t time.Time) (slot *ringSlot[T], number int64) {
	number = max(0, t.UnixNano()) / int64(r.span)
	return &r.slots[number%int64(len(r.slots))], number
}

// at returns the value for a time, which the caller can change. It replaces the value of any other span in the same slot, so
// the ring also follows a clock that was set back.
func (r *ring[T]) at(t time.Time) *T {
	slot, number := r.slotAt(t)
	if slot.number != number {
		*slot = ringSlot[T]{number: number}
	}
	return &slot.value
}

// find returns the value for a time, or nil.
func (r *ring[T]) find(t time.Time) *T {
	if len(r.slots) == 0 {
		return nil
	}
	if slot, number := r.slotAt(t); slot.number == number {
		return &slot.value
	}
	return nil
}

// until returns the values of the spans up to the span that contains now, the oldest first.
func (r *ring[T]) until(now time.Time) (values []*T) {
	for i := range r.slots {
		back := len(r.slots) - 1 - i
		if value := r.find(now.Add(-time.Duration(back) * r.span)); value != nil {
			values = append(values, value)
		}
	}
	return values
}
