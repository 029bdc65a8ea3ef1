package guesses

import (
	"reflect"
	"slices"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// This file decides which objects a walk keeps, copies or refuses.

// maxInnerClaims limits the claims of one call for objects inside of other new objects, because a claim takes microseconds.
const maxInnerClaims = 256

// takeObject records the object of v, or replaces it with a copy. It changes at into the position inside of the object.
func (w *walk) takeObject(v, read reflect.Value, found memory, at *position, hasSpareCapacity bool) (isCopied bool) {
	isSeparated := len(w.separations) > 0 && w.isSeparated(at.place)
	if isSeparated || at.needsCopy {
		at.needsCopy = true
		w.replaceObject(v, at, nil)
		return true
	}
	o, isKnown := w.findObject(found)
	if !isKnown {
		o = w.newObject(v, read, *at, hasSpareCapacity)
		o.memory, at.inNew = found, true
	}
	w.addUse(found, o, at.place, isKnown)
	if isKnown && o.claim != nil {
		w.recordChange(o, read)
	}
	isDisputed := isKnown && o.claim != nil && o.claim.disputedAt.Load() > w.callBegan
	if w.when == AfterCall && (isDisputed || o.original.hasChanged()) {
		w.refuse()
	}
	isShared := o.claim != nil && o.claim.isShared.Load()
	switch {
	case o.isForeign && !w.MayKeepReferences:
		w.replaceObject(v, at, nil)
	case isShared && !at.keepsForm:
		at.needsCopy = true
		w.replaceObject(v, at, &original{value: statejson.ShallowCopy(v), content: w.lastingCopy(read)})
	default:
		if isShared && o.original == nil { // a change must fail the call
			o.original = &original{value: statejson.ShallowCopy(v), content: w.lastingCopy(read)}
		}
		if !isKnown {
			w.byMemory[found] = o
		}
		w.keepObject(o, at)
		return false
	}
	return true
}

// recordChange notes whether the key has changed an object that it has claimed in an earlier call, or has restored it.
func (w *walk) recordChange(o *object, read reflect.Value) {
	isCopy := o.original != nil && !o.original.content.IsValid()
	switch {
	case isCopy, o.claim.hasKeyData.Load() && w.when != AfterDecoding:
	case o.claim.hasContent(read):
		o.claim.hasKeyData.Store(false)
	case w.when != AfterDecoding:
		o.claim.hasKeyData.Store(true)
	}
}

// lastingCopy returns a copy of read that can outlive its snapshot. Decoded strings are parts of the JSON of their top-level
// field, so each nested object would otherwise keep another version of that whole field in memory.
func (w *walk) lastingCopy(read reflect.Value) reflect.Value {
	copied := statejson.ShallowCopy(read)
	if isNested := len(w.path) > 1; isNested {
		statejson.CloneStrings(copied)
	}
	return copied
}

// isSeparated reports whether the object at the current place needs a copy. It collects the path if a warning needs it.
func (w *walk) isSeparated(place uint64) bool {
	if _, isWanted := w.paths[place]; isWanted {
		w.paths[place] = slices.Clone(w.path)
	}
	_, isSeparated := w.separations[place]
	return isSeparated
}

// findObject looks an object up. Most objects keep their order, which is much faster to follow than a large map.
func (w *walk) findObject(found memory) (o *object, isKnown bool) {
	if w.expected < len(w.formerOrder) && w.formerOrder[w.expected].memory == found {
		o = w.formerOrder[w.expected]
	} else if o = w.byMemory[found]; o == nil {
		return nil, false
	}
	w.expected = int(o.index) + 1
	return o, true
}

func (w *walk) addUse(found memory, o *object, place uint64, isKnown bool) {
	isFirst := o.lastWalk != w.walks
	if isFirst {
		o.formerPlace = o.place
	}
	u := use{found, place, int32(len(w.path)), int32(len(w.known) + len(w.added)), isKnown && place == o.formerPlace}
	wasChecked := isKnown && isFirst && !w.mayOverlap
	if wasChecked || w.isFirstWalk() {
		w.known = append(w.known, u)
	} else {
		w.added = append(w.added, u)
	}
}

func (w *walk) replaceObject(v reflect.Value, at *position, shared *original) {
	statejson.CopyObject(v)
	o := &object{memory: memoryOf(v), original: shared}
	w.byMemory[o.memory] = o
	w.keepObject(o, at)
}

// replaceMap assigns a shallow copy to the foreign map v. The copy keeps the claim, because both maps contain the same objects.
func (w *walk) replaceMap(v, copied reflect.Value, at position) {
	o := &object{memory: memoryOf(copied), isForeign: true, claim: w.byMemory[memoryOf(v)].claim}
	o.original = &original{value: statejson.ShallowCopy(v), entries: hashEntries(v)}
	v.Set(copied)
	w.byMemory[o.memory] = o
	w.keepObject(o, &at)
}

func (w *walk) keepObject(o *object, at *position) {
	at.inForeign = o.isForeign
	if isFirst := o.lastWalk != w.walks; !isFirst {
		if at.place == o.formerPlace {
			o.place = at.place
		}
		return
	}
	o.place, o.lastWalk = at.place, w.walks
	o.index, w.order = int32(len(w.order)), append(w.order, o)
	if o.claim != nil || o.original != nil {
		w.watched = append(w.watched, o)
	}
}

// newObject describes an object that the state didn't have before. It claims the object, or checks another key's claim.
func (w *walk) newObject(v, read reflect.Value, at position, hasSpareCapacity bool) *object {
	c := findClaim(v)
	isClaimed := c != nil
	switch {
	case isClaimed:
	case w.when == AfterDecoding:
		return &object{}
	case !at.inNew:
		c = addClaim(v, w.lastingCopy(read), w.Name)
	case w.innerClaims < maxInnerClaims:
		w.innerClaims++
		c = addClaim(v, w.lastingCopy(read), w.Name)
	}
	if c != nil && (c.owner != w.Name || c.isShared.Load()) {
		w.checkSharedObject(c, read, hasSpareCapacity)
	}
	if isClaimed && w.when == AfterCall && !c.isInCall.Load() {
		w.acceptContent(c, read)
	}
	return &object{isForeign: true, claim: c}
}

// acceptContent updates the claim of an object that a call has taken again.
func (w *walk) acceptContent(c *claim, read reflect.Value) {
	if c.hasContent(read) {
		c.hasKeyData.Store(false)
	} else if !c.hasKeyData.Load() {
		content := w.lastingCopy(read)
		c.content.Store(&content)
	}
}

func (w *walk) checkSharedObject(c *claim, read reflect.Value, hasSpareCapacity bool) {
	c.isShared.Store(true)
	hasChanged := !c.hasContent(read)
	if hasChanged {
		c.disputedAt.Store(conflictClock.Add(1))
	}
	// Keys that append to one slice overwrite each other's items, so they don't inherit them.
	// A map that has grown is probably a constant that each key assigns and fills. If the program has added the entry instead,
	// only this call fails, because acceptContent follows.
	mayHaveOtherData := hasChanged && !hasSpareCapacity && (c.hasKeyData.Load() || c.isInCall.Load() || c.hasGrown(read))
	mayHaveLostData := c.restoredAt.Load() > w.callBegan
	if w.when == AfterCall && (mayHaveOtherData || mayHaveLostData) {
		w.refuse()
		return
	}
	w.warn("shared", w.path, "is a value that another key has used too; it includes "+
		"any change that the other key has made before; "+sharingAdvice)
}
