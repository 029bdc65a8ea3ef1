package limpet

// UseTextRounds makes the worker of a running method send text in rounds, also in a fake cluster.
func UseTextRounds(ctx Context) {
	rounds := &ctx.(*taskContext).worker.texts //nolint:forcetypeassert // each method has such a context
	rounds.mu.Lock()
	defer rounds.mu.Unlock()
	rounds.isOff = false
}
