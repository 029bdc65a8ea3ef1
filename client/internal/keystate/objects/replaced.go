package objects

import (
	"reflect"
	"slices"
)

// Inventory lists the objects of an accepted state, and keeps them alive.
type Inventory []listedObject

type listedObject struct {
	*object

	wasUnordered bool
}

// Inventory returns the objects of the state that was settled just now. It is empty if the instance can't refer to them.
func (set *Set) Inventory() Inventory {
	if !set.owner.MayKeepReferences {
		return nil
	}
	inventory := make(Inventory, len(set.order))
	for i, o := range set.order {
		inventory[i] = listedObject{o, o.isUnordered}
	}
	return inventory
}

// FindReplaced returns the types of the objects in an inventory that the latest walk hasn't found. An object that has
// changed places with an equal object counts too, except below an entry of a map.
func (set *Set) FindReplaced(inventory Inventory) (types []reflect.Type) {
	previous := int32(-1)
	for _, listed := range inventory {
		current := set.byMemory[listed.memory]
		isKept := current != nil
		if isKept && !listed.wasUnordered && !current.isUnordered {
			isKept, previous = current.index > previous, current.index
		}
		if !isKept && !slices.Contains(types, listed.layout.typ) {
			types = append(types, listed.layout.typ)
		}
	}
	return types
}
