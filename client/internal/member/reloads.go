package member

// ReloadsKey is a key in the context of a worker that package limpettest runs. Its value is a func(instance any, callNumber int) bool,
// which reports whether the state of a stored class must be decoded again before a call. The first call has the number 1.
type ReloadsKey struct{}
