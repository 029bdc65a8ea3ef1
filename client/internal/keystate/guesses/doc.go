// Package guesses contains the rules for stored state that can be wrong, because Go doesn't show what a program means. Released
// programs rely on these rules, so they stay. Add none: a correct program comes before the protection of a faulty one.
// tests/libraries/contract/state_table.py has ordinary programs that meet them.
//
// # Objects that keys share
//
// An object that a method puts into the state can be new, or belong to a package variable.
//
// An instance without hooks and without fields that can refer to anything keeps no reference, so its state gets a copy at once
// (instance.go). If a package variable or a goroutine has a reference after all, its later changes don't reach the state.
//
// An assigned map that hasn't changed may be a constant, so the library doesn't write to it (settle.go). It keeps its place if a
// field of the instance has a fitting type, and is copied otherwise. If other code then changes the original, the call fails.
//
// When a second key takes an object that has changed, the change is a key's if it happened during a later or a running call of
// that key, and the second key's call fails (claims.go, settle_objects.go). If a goroutine of the program has made the change during
// that call, other keys can't take the object until the change is undone.
//
// Any other change is the program's, and causes only a warning. If the call that took the object has made it, the next key gets
// that call's data. The exception is a map that has grown, which fails one call, even if the program has added the entry.
// If a call has added it, a repetition of the failed call gets the other keys' entries, with the warning.
//
// Only the first 256 new objects inside of other new objects are claimed in one call. Keys can share the others unnoticed.
//
// Of two places with one object, the older or larger place keeps it (overlaps.go). A reference of the instance that was meant for
// the other place then changes the wrong field. There is a warning.
//
// A struct with its own JSON is read again from this JSON if it has hidden fields, or if its field types allow an index into its
// items (settle.go, and TypeInfo.IsOpaque in package statejson). If the instance may keep references, the struct stays as it
// is, so keys can share its hidden data.
//
// # State from other versions of the code
//
// An item of a changed list is an old item if it is equal, or has the same "id" (merge.go). It then keeps its unknown members.
// A changed item without an ID loses them, and a new item with an old ID gets them.
//
// A stored member is the old name of a field if UnmarshalJSON reads another value without it (merge.go). It is then removed. If
// the experiment misses an effect, the member stays; if it finds one by chance, other versions of the code lose the member.
package guesses
