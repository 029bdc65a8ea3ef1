package limpet

import "reflect"

// UseTextRounds makes the worker of a running method send text in rounds, also in a fake cluster.
func UseTextRounds(ctx Context) {
	rounds := &ctx.(*taskContext).worker.texts //nolint:forcetypeassert // each method has such a context
	rounds.mu.Lock()
	defer rounds.mu.Unlock()
	rounds.isOff = false
}

// MayReferTo calls mayReferTo for the type T. Tests need classes outside of this package, whose own structs never count.
func MayReferTo[T any](instance Stateful) bool {
	return mayReferTo(instance, []reflect.Type{reflect.TypeFor[T]()})
}
