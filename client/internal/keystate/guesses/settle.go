package guesses

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"math/bits"
	"reflect"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

var placeSeed = maphash.MakeSeed() //nolint:gochecknoglobals // never changes

// walk visits a state together with the equal value that a load would return, and removes the differences that a method could
// notice: shared objects, nil instead of empty, spare capacity, and the parts of a time that JSON lacks.
//
// Its visit methods get a variable v of the state and its counterpart read. They report whether they have assigned to v.
type walk struct {
	*ObjectSet

	when Occasion
	// separations is the result of findSeparations for the previous walk. paths collects the paths of its places.
	separations map[uint64]uint64
	paths       map[uint64][]step
	path        []step
	// known contains the first use of each object that the state had before, and added all other uses.
	known, added []use
	formerOpaque map[uint64]bool
	innerClaims  int
	conflict     *statejson.Problem
	// formerOrder is the order of the previous walk, and expected the index in it of the object that probably comes next.
	formerOrder []*object
	expected    int
	// structInfo describes structType, the type of the latest struct.
	structType reflect.Type
	structInfo *statejson.TypeInfo
}

// step is a part of a path. index is the position of an item or field, or the hash of a key. An item has no name.
type step struct {
	name  string
	index uint64
}

// position describes the surroundings of a variable.
type position struct {
	// place is the hash of the path.
	place uint64
	// inForeign is true if the variable is a part of a foreign object, and inNew if a surrounding object is new to the state.
	inForeign, inNew bool
	// needsCopy is true inside of an object that gets a deep copy.
	needsCopy bool
	// keepsForm is true inside of a map that may be a constant, and that a field may refer to. Its nil values, times and shared
	// objects stay as they are.
	keepsForm bool
}

// mix adds a value to a hash.
func mix(hash, value uint64) uint64 {
	const a, b = 0x9e3779b97f4a7c15, 0xd6e8feb86659fd93 // any odd numbers with evenly spread bits
	high, low := bits.Mul64(hash^a, value^b)
	return high ^ low
}

func problemAt(path []step, text string) *statejson.Problem {
	p := statejson.NewProblem("%s", text)
	for _, s := range slices.Backward(path) {
		if s.name == "" {
			p = p.In(s.index)
		} else {
			p = p.In(s.name)
		}
	}
	return p
}

func (w *walk) run(state, read reflect.Value) {
	const variablePlace, usualDepth, usualGrowth = 1, 4, 4
	w.walks++
	w.watched, w.formerOpaque, w.opaque = nil, w.opaque, nil
	w.formerOrder, w.order = w.order, make([]*object, 0, len(w.order)+usualGrowth)
	w.path = make([]step, 0, usualDepth)
	w.known = append(w.known, use{memory: memoryOf(state.Addr()), place: variablePlace, hasStayed: true})
	if len(w.separations) > 0 {
		w.paths = map[uint64][]step{}
	}
	for copied, kept := range w.separations {
		w.paths[copied], w.paths[kept] = nil, nil
	}
	w.visit(state, read, position{})
	for copied, kept := range w.separations {
		w.warn("overlap", w.paths[copied], "shares its memory with "+problemAt(w.paths[kept], "").PathText()+
			"; it is a separate copy from now on, as after a load; store a value once, and refer to it by an ID or index")
	}
}

// isFirstWalk reports whether the whole state was decoded just now.
func (w *walk) isFirstWalk() bool { return w.walks == 1 }

// warn reports a problem, whose topic consists of its kind and its top-level field.
func (w *walk) warn(kind string, path []step, text string) {
	if w.when != AfterCall {
		return
	}
	if len(path) > 0 && !w.isMap {
		kind += " " + path[0].name
	}
	w.Warn(kind, problemAt(path, text).Error())
}

func (w *walk) refuse() {
	if w.conflict == nil {
		w.conflict = problemAt(w.path, "is a value that another key has used too, and it has changed during a call, "+
			"by its method or by another goroutine, so the keys' data could be mixed; "+sharingAdvice)
	}
}

func (w *walk) visitPart(v, read reflect.Value, at position, s step) bool {
	at.place = mix(at.place, s.index)
	w.path = append(w.path, s)
	isAssigned := w.visit(v, read, at)
	w.path = w.path[:len(w.path)-1]
	return isAssigned
}

func (w *walk) visit(v, read reflect.Value, at position) bool {
	switch v.Kind() {
	case reflect.Struct:
		return w.visitStruct(v, read, at)
	case reflect.Array:
		return w.visitItems(v, read, at)
	case reflect.Map, reflect.Slice, reflect.Pointer:
		return w.visitReference(v, read, at)
	case reflect.Interface:
		if statejson.IsScalar(v.Elem().Kind()) {
			return false
		}
		if variable := statejson.ShallowCopy(v.Elem()); w.visit(variable, read.Elem(), at) {
			v.Set(variable)
			return true
		}
	}
	return false
}

func (w *walk) visitStruct(v, read reflect.Value, at position) (isAssigned bool) {
	if v.Type() == reflect.TypeFor[time.Time]() {
		return w.visitTime(v, read, at)
	}
	if v.Type() != w.structType {
		w.structType, w.structInfo = v.Type(), statejson.InfoOf(v.Type())
	}
	info := w.structInfo
	if info.IsOpaque() {
		return w.visitOpaque(v, read, at)
	}
	for i := range info.DeepFields {
		f := &info.DeepFields[i]
		isAssigned = w.visitPart(v.FieldByIndex(f.Index), read.FieldByIndex(f.Index), at, step{f.Name, uint64(i)}) || isAssigned
	}
	return isAssigned
}

func (w *walk) visitTime(v, read reflect.Value, at position) bool {
	value, _ := reflect.TypeAssert[time.Time](v)
	if loaded, _ := reflect.TypeAssert[time.Time](read); value == loaded { //nolint:staticcheck // the location and the monotonic clock count
		return false
	}
	if zone := value.Location(); zone != time.Local && zone != time.UTC && zone.String() != "" {
		w.warn("zone", w.path, fmt.Sprintf("has the time zone %s, but only its offset is stored; convert the time with In before you use it", zone))
		if at.inForeign { // other code may need the zone
			return false
		}
	}
	if at.keepsForm {
		return false
	}
	v.Set(read)
	return true
}

// visitOpaque reads an opaque struct back from its JSON, unless the instance may have put something there.
func (w *walk) visitOpaque(v, read reflect.Value, at position) (isAssigned bool) {
	if w.MayKeepReferences && !at.needsCopy {
		return false
	}
	hash := hashShallow(at.place, v)
	isAsLoaded := w.formerOpaque[hash] || w.isFirstWalk()
	if at.needsCopy || !isAsLoaded {
		// The struct is decoded in place, because it can contain pointers to itself, as a list.List does.
		former := statejson.ShallowCopy(v)
		if text, p := statejson.Marshal(v); p == nil && statejson.DecodeInto(string(text), v) == nil && statejson.IsEqual(v, read) {
			hash, isAssigned = hashShallow(at.place, v), true
		} else {
			v.Set(former)
		}
	}
	if w.opaque == nil {
		w.opaque = make(map[uint64]bool, len(w.formerOpaque))
	}
	w.opaque[hash] = true
	return isAssigned
}

// hashShallow adds the bytes of the variable v to a hash. They include the addresses of its objects, but not their content.
func hashShallow(hash uint64, v reflect.Value) uint64 {
	raw := reflect.SliceAt(reflect.TypeFor[byte](), v.Addr().UnsafePointer(), int(v.Type().Size()))
	return mix(hash, maphash.Bytes(placeSeed, raw.Bytes()))
}

func (w *walk) visitItems(v, read reflect.Value, at position) (isAssigned bool) {
	if v.Len() == 0 || statejson.IsScalar(v.Index(0).Kind()) || statejson.InfoOf(v.Type().Elem()).IsFlat {
		return false
	}
	for i := range v.Len() {
		isAssigned = w.visitPart(v.Index(i), read.Index(i), at, step{index: uint64(i)}) || isAssigned
	}
	return isAssigned
}

// visitEntries never writes to a map that may be a constant of the program, because Go ends the process if another goroutine
// reads the map at that moment. The state gets a copy instead.
func (w *walk) visitEntries(v, read reflect.Value, at position) (isAssigned bool) {
	if v.Len() == 0 || statejson.InfoOf(v.Type().Elem()).IsFlat {
		return false
	}
	target, isReadOnly := v, at.inForeign && w.byMemory[memoryOf(v)].mayBeConstant(read, at)
	if isReadOnly && w.HasFieldOfType(v.Type()) {
		at.keepsForm = true
	}
	key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
	for entry := v.MapRange(); entry.Next(); {
		if value.SetIterValue(entry); value.Kind() == reflect.Interface && statejson.IsScalar(value.Elem().Kind()) {
			continue
		}
		key.SetIterKey(entry)
		if name := jsontype.MemberName(key); !w.visitPart(value, read.MapIndex(key), at, step{name, maphash.String(placeSeed, name)}) {
			continue
		}
		if isReadOnly && !isAssigned {
			target, isAssigned = statejson.ShallowCopy(v), true
			statejson.CopyObject(target)
		}
		target.SetMapIndex(key, value)
	}
	if isAssigned {
		w.replaceMap(v, target, at)
	}
	return isAssigned
}

func (w *walk) visitReference(v, read reflect.Value, at position) (isAssigned bool) {
	kind := v.Kind()
	hasOtherBytes := kind == reflect.Slice && statejson.HasBytes(v, read) && !bytes.Equal(v.Bytes(), read.Bytes()) // as in a json.RawMessage
	if v.IsNil() != read.IsNil() || hasOtherBytes {
		if at.keepsForm {
			if kind == reflect.Map {
				w.warn("nil", w.path, "is a nil map inside of an assigned map, and becomes empty only at the next load; create it with make")
			}
			return false
		}
		v.Set(read)
		isAssigned, at.needsCopy = true, true
	}
	isInterned := kind == reflect.Pointer && v.UnsafePointer() == read.UnsafePointer() // each load returns this pointer
	if v.IsNil() || isInterned {
		return isAssigned
	}
	hasSpareCapacity := kind == reflect.Slice && v.Cap() > v.Len()
	if hasSpareCapacity && !at.inForeign {
		v.SetCap(v.Len())
		isAssigned = true
	}
	found := memoryOf(v)
	if found.size == 0 {
		return isAssigned
	}
	isAssigned = w.takeObject(v, read, found, &at, hasSpareCapacity) || isAssigned
	switch kind {
	case reflect.Map:
		isAssigned = w.visitEntries(v, read, at) || isAssigned
	case reflect.Slice:
		w.visitItems(v, read, at)
	default:
		at.place++ // the target can be another reference
		w.visit(v.Elem(), read.Elem(), at)
	}
	return isAssigned
}
