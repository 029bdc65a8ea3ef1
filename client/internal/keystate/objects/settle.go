package objects

import (
	"bytes"
	"reflect"
	"time"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// Settle accepts the state that was claimed just now. read is the equal value that a load would return. Settle removes the
// differences that a method could notice: nil instead of empty, spare capacity, and the monotonic clock of a time.
//
// If the instance can keep no reference into its state, it also gets copies of the assigned objects, exactly as if it had been
// loaded again. Its later calls then never use a package variable's map, whose concurrent change would end the process.
func (set *Set) Settle(read reflect.Value) {
	if len(set.unsettled) == 0 {
		return
	}
	for _, o := range set.unsettled {
		o.claim.isAccepted.Store(true)
	}
	set.settle(set.variable.Elem(), read, set.layout.elem)
	set.unsettled = nil
}

// settle reports whether it has assigned to the variable v.
func (set *Set) settle(v, read reflect.Value, l *layout) (isAssigned bool) {
	switch l.kind {
	case reflect.Struct:
		return set.settleStruct(v, read, l)
	case reflect.Array:
		return set.settleItems(v, read, l.elem)
	case reflect.Map, reflect.Slice, reflect.Pointer:
		return set.settleReference(v, read, l)
	case reflect.Interface:
		if statejson.IsScalar(v.Elem().Kind()) {
			return false
		}
		variable := statejson.ShallowCopy(v.Elem())
		if l = layoutOf(variable.Type()); !l.isFlat && set.settle(variable, read.Elem(), l) {
			v.Set(variable)
			return true
		}
	}
	return false
}

func (set *Set) settleStruct(v, read reflect.Value, l *layout) (isAssigned bool) {
	if l.isTime {
		value, _ := reflect.TypeAssert[time.Time](v)
		if loaded, _ := reflect.TypeAssert[time.Time](read); value == loaded { //nolint:staticcheck // the location and the monotonic clock count
			return false
		}
		v.Set(read)
		return true
	}
	if l.isOpaque {
		return false
	}
	for i := range l.fields {
		if f := &l.fields[i]; !f.isHidden {
			isAssigned = set.settle(f.of(v), f.of(read), f.layout) || isAssigned
		}
	}
	return isAssigned
}

func (set *Set) settleItems(v, read reflect.Value, item *layout) (isAssigned bool) {
	for i := range v.Len() {
		isAssigned = set.settle(v.Index(i), read.Index(i), item) || isAssigned
	}
	return isAssigned
}

func (set *Set) settleEntries(v, read reflect.Value, item *layout) {
	key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
	for entry := v.MapRange(); entry.Next(); {
		if value.SetIterValue(entry); item.kind == reflect.Interface && statejson.IsScalar(value.Elem().Kind()) {
			continue
		}
		if key.SetIterKey(entry); set.settle(value, read.MapIndex(key), item) {
			v.SetMapIndex(key, value)
		}
	}
}

func (set *Set) settleReference(v, read reflect.Value, l *layout) (isAssigned bool) {
	isOwnBytes := l.hasOwnJSON && l.kind == reflect.Slice && l.elem.kind == reflect.Uint8 // as in a json.RawMessage
	if v.IsNil() != read.IsNil() || isOwnBytes && !bytes.Equal(v.Bytes(), read.Bytes()) {
		if v.Set(read); !v.IsNil() {
			set.replaceWithCopy(v, l, nil)
		}
		return true
	}
	if v.IsNil() {
		return false
	}
	if isAssigned = l.kind == reflect.Slice && v.Cap() > v.Len(); isAssigned {
		v.SetCap(v.Len())
	}
	o := set.unsettled[memoryOf(v, l)]
	if isConstant := v.UnsafePointer() == read.UnsafePointer(); o == nil || isConstant {
		return isAssigned
	}
	if !set.owner.MayKeepReferences && !o.claim.isDecoded && !l.elem.containsOpaque {
		set.replaceWithCopy(v, l, o)
		isAssigned = true
	}
	switch {
	case l.elem.isFlat:
	case l.kind == reflect.Map:
		set.settleEntries(v, read, l.elem)
	case l.kind == reflect.Slice:
		set.settleItems(v, read, l.elem)
	default:
		set.settle(v.Elem(), read.Elem(), l.elem)
	}
	return isAssigned
}

// replaceWithCopy assigns a shallow copy to the variable v, and claims the copy. o describes the former object, or is nil.
func (set *Set) replaceWithCopy(v reflect.Value, l *layout, o *object) {
	statejson.CopyObject(v)
	copied := memoryOf(v, l)
	if copied.size == 0 {
		return
	}
	if o == nil {
		o = &object{layout: l, isUnordered: true, lastWalk: set.walks, index: int32(len(set.order))}
		set.order = append(set.order, o)
	}
	delete(set.byMemory, o.memory)
	o.memory, set.byMemory[copied] = copied, o
	o.claim, _ = claimMemory(copied, set.owner.ID, true, false, nil) // the memory is new
}
