// Package objects keeps the mutable objects of stored states apart. An object is a map, the target of a pointer, or the array
// of a slice with its spare capacity. Two objects are the same if their memory overlaps.
//
// A state is refused if it has an object that another key or the defaults of a class have had, or one object in two places. Only
// identity counts. The process remembers the owner of each object for as long as the object exists (claims.go).
//
// A state is read only while no method of its key runs, because Go has no safe way to read it at other times. So a key has had an
// object if its state has contained the object after decoding, Load or a method, at Destroy, or at a discarded change. If two
// running methods take one object, the method that returns first succeeds, with any changes of the other method, which fails.
//
// The unexported fields of a type with its own JSON count too, except in types that are known to be immutable (layout.go). An
// object that UnmarshalJSON returns each time, such as an entry of a table of currencies, is a constant of its type. Keys can
// share it.
package objects
