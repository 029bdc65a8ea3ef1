package objects

import (
	"reflect"
	"time"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// walk finds and claims the objects of a state. It goes on after a problem, because a refused call has had its objects too.
//
// Its visit methods report whether Settle has work in a value.
type walk struct {
	*Set

	// isDecoded is true if the library has created the new objects.
	isDecoded bool
	// batch collects the claims of a load, or is nil.
	batch *[]*claim
	// checksClaims is true if a known object may have got a second owner.
	checksClaims bool
	// A trial claims nothing. It finds the place of the object wanted, and sets hasLinks if an object has two places.
	isTrial, hasLinks bool
	wanted            memory
	wantedPlace       place

	path []step
	// mapDepth counts the entries of maps in path.
	mapDepth int
	// own is the outermost value with its own JSON that is being visited. ownValues counts these values.
	own                *ownValue
	ownValues          int32
	isHidden, inOpaque bool
	// formerOrder is the order of the previous walk, and expected the index in it of the object that probably comes next.
	formerOrder []*object
	expected    int

	reusesMemory bool
	// problem describes the first object with another owner, and secondPlace the first object that was found twice.
	problem, secondPlace *statejson.Problem
}

// ownValue is a value with its own JSON.
type ownValue struct {
	value reflect.Value
	// variable is the memory of the value itself, into which it can point, as a list.List does.
	variable memory
	reread   *walk
}

// readBack returns a trial walk of the value that a load would return. The walk has no objects if the value can't be stored.
func (o *ownValue) readBack() *walk {
	if o.reread == nil {
		o.reread = &walk{isTrial: true}
		read := reflect.New(o.value.Type()).Elem()
		if text, err := statejson.EncodeValue(o.value); err == nil {
			_ = statejson.DecodeValue(text, read) // EncodeValue has decoded the text already
		}
		o.reread.run(NewSet(Owner{}, read))
	}
	return o.reread
}

func (w *walk) run(set *Set) {
	const usualDepth = 6
	set.walks++
	set.unsettled = nil
	w.Set, w.path = set, make([]step, 0, usualDepth)
	w.formerOrder, set.order = set.order, set.spareOrder[:0]
	defer func() {
		for _, o := range w.formerOrder {
			if o.lastWalk != set.walks {
				delete(set.byMemory, o.memory)
			}
		}
		clear(w.formerOrder)
		set.spareOrder = w.formerOrder
	}()
	w.visit(set.variable, set.layout)
}

func (w *walk) visit(v reflect.Value, l *layout) (isUnsettled bool) {
	if l.hasOwnJSON && w.own == nil {
		return w.visitOwnValue(v, l)
	}
	switch l.kind {
	case reflect.Struct:
		return w.visitStruct(v, l)
	case reflect.Array:
		return w.visitItems(v, l.elem)
	case reflect.Map, reflect.Slice, reflect.Pointer:
		return w.visitReference(v, l)
	case reflect.Interface:
		if v = v.Elem(); !statejson.IsScalar(v.Kind()) {
			l = findLayout(layoutKey{v.Type(), w.own != nil})
			return !l.isFlat && w.visit(v, l)
		}
	}
	return false
}

func (w *walk) visitOwnValue(v reflect.Value, l *layout) bool {
	w.own = &ownValue{value: v}
	if v.CanAddr() {
		w.own.variable = memory{v.Addr().UnsafePointer(), l.size}
	}
	w.ownValues++
	isUnsettled := w.visit(v, l)
	w.own = nil
	return isUnsettled || !l.isOpaque // only the type's methods know the form of the value after a load
}

func (w *walk) visitStruct(v reflect.Value, l *layout) (isUnsettled bool) {
	if l.isTime {
		if w.isHidden || w.inOpaque {
			return false
		}
		t, _ := reflect.TypeAssert[time.Time](v)
		return t != t.UTC() // the location and the monotonic clock count
	}
	wasHidden, wasInOpaque, last := w.isHidden, w.inOpaque, len(w.path)
	w.path, w.inOpaque = append(w.path, step{}), wasInOpaque || l.isOpaque
	for i := range l.fields {
		f := &l.fields[i]
		w.path[last].field, w.isHidden = f, wasHidden || f.isHidden
		isUnsettled = w.visit(f.of(v), f.layout) || isUnsettled
	}
	w.path, w.isHidden, w.inOpaque = w.path[:last], wasHidden, wasInOpaque
	return isUnsettled
}

func (w *walk) visitItems(v reflect.Value, item *layout) (isUnsettled bool) {
	last := len(w.path)
	w.path = append(w.path, step{})
	for i := range v.Len() {
		w.path[last].index = i
		isUnsettled = w.visit(v.Index(i), item) || isUnsettled
	}
	w.path = w.path[:last]
	return isUnsettled
}

func (w *walk) visitEntries(v reflect.Value, item *layout) (isUnsettled bool) {
	if v.Len() == 0 {
		return false
	}
	entry, last := v.MapRange(), len(w.path)
	w.path, w.mapDepth = append(w.path, step{entry: entry}), w.mapDepth+1
	value := reflect.New(v.Type().Elem()).Elem()
	for entry.Next() {
		if v.CanInterface() {
			value.SetIterValue(entry) // spares an allocation, but isn't allowed in an unexported field
		} else {
			value = entry.Value()
		}
		isUnsettled = w.visit(value, item) || isUnsettled
	}
	w.path, w.mapDepth = w.path[:last], w.mapDepth-1
	return isUnsettled
}

func (w *walk) visitReference(v reflect.Value, l *layout) (isUnsettled bool) {
	if v.IsNil() {
		return l.kind != reflect.Pointer
	}
	found := memoryOf(v, l)
	whole := found
	if l.kind == reflect.Slice {
		whole.size = uintptr(v.Cap()) * l.elem.size
	}
	if whole.size == 0 || w.own != nil && whole.overlaps(w.own.variable) {
		return false
	}
	o := w.findObject(found)
	isNew, hasSpareCapacity := o == nil, whole != found
	if isNew {
		o = &object{memory: found, layout: l}
	}
	if isNew || hasSpareCapacity {
		w.claimObject(o, whole, v)
	}
	if found.size == 0 {
		return true
	}
	if !w.recordPlace(o, isNew, v) {
		return false
	}
	switch {
	case l.elem.isFlat:
	case l.kind == reflect.Map:
		isUnsettled = w.visitEntries(v, l.elem)
	case l.kind == reflect.Slice:
		isUnsettled = w.visitItems(v, l.elem)
	default:
		isUnsettled = w.visit(v.Elem(), l.elem)
	}
	if isNewlyAssigned := o.claim != nil && !o.claim.isDecoded && (isNew || !o.claim.isAccepted.Load()); isUnsettled || isNewlyAssigned {
		if w.unsettled == nil {
			w.unsettled = map[memory]*object{}
		}
		w.unsettled[found] = o
		return true
	}
	return hasSpareCapacity
}

// findObject returns a known object, or nil. Most objects keep their order, which is much faster to follow than a large map.
func (w *walk) findObject(found memory) (o *object) {
	if w.expected < len(w.formerOrder) && w.formerOrder[w.expected].memory == found {
		o = w.formerOrder[w.expected]
	} else if o = w.byMemory[found]; o == nil {
		return nil
	}
	w.expected = int(o.index) + 1
	return o
}

// claimObject claims the whole memory of o, which is the object of v.
func (w *walk) claimObject(o *object, whole memory, v reflect.Value) {
	if w.isTrial {
		return
	}
	batch := w.batch
	if w.own != nil {
		batch = nil // UnmarshalJSON can return memory that Go doesn't manage
	}
	c, result := claimMemory(whole, w.owner.ID, w.isDecoded, w.own != nil, batch)
	if result == taken && w.own != nil {
		if w.isConstant(c, o.memory) {
			o.claim = c
			return
		}
		c, result = claimMemory(whole, w.owner.ID, w.isDecoded, false, nil)
	}
	o.claim, o.mayOverlap = c, result == reused
	w.reusesMemory = w.reusesMemory || o.mayOverlap
	if result >= taken && w.problem == nil {
		w.problem = newSharingProblem(w.placeOf(v), c)
	}
}

// isConstant reports whether an object in a value with its own JSON is also a part of the value that a load would return.
func (w *walk) isConstant(c *claim, m memory) bool {
	if !c.isConstant.Load() && w.own.readBack().byMemory[m] != nil {
		c.isConstant.Store(true)
	}
	return c.isConstant.Load()
}

// recordPlace adds the object of v to the set. It reports whether the walk must visit the content of the object.
func (w *walk) recordPlace(o *object, isNew bool, v reflect.Value) bool {
	if w.own != nil && o.claim != nil && o.claim.isConstant.Load() {
		return false
	}
	if o.lastWalk == w.walks {
		w.checkSecondPlace(o, v)
		return false
	}
	if isNew {
		w.byMemory[o.memory] = o
	} else if o.mayOverlap = false; w.checksClaims && w.problem == nil && (o.claim == nil || o.claim.isShared()) {
		w.problem = newSharingProblem(w.placeOf(v), o.claim)
	}
	if o.memory == w.wanted {
		w.wantedPlace = w.placeOf(v)
	}
	o.lastWalk, o.index, o.ownValue, o.isHidden, o.inOpaque = w.walks, int32(len(w.order)), 0, w.isHidden, w.inOpaque
	if o.isUnordered = w.mapDepth > 0; w.own != nil {
		o.ownValue = w.ownValues
	}
	w.order = append(w.order, o)
	return true
}

// checkSecondPlace refuses an object that the walk has found before, unless a type with its own JSON restores both places.
func (w *walk) checkSecondPlace(o *object, v reflect.Value) {
	if w.hasLinks = true; w.isTrial || w.problem != nil || w.secondPlace != nil {
		return
	}
	if w.own != nil {
		isInSameValue := o.ownValue == w.ownValues
		isLink := isInSameValue && (w.isHidden || o.isHidden || w.inOpaque && w.own.readBack().hasLinks)
		if isLink || w.isConstant(o.claim, o.memory) {
			return
		}
	}
	w.secondPlace = newTwoPlacesProblem(w.placeOf(v), w.Set.placeOf(o.memory))
}
