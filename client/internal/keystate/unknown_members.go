package keystate

import (
	"cmp"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/text/jsontext"
)

// This file protects the data that other versions of the code have stored. No exact rule tells an unknown member from an old name:
//
//   - An item of a changed list is an old item if it is equal, or has the same "id". It then keeps its unknown members. A changed
//     item without an ID loses them, and a new item with an old ID gets them.
//   - A stored member is the old name of a field if UnmarshalJSON reads another value without it. It is then removed.

// keepUnknownMembers returns the JSON changed with the stored members that the type t doesn't know. seen is stored as t reads it.
func keepUnknownMembers(t reflect.Type, stored, seen, changed string) string {
	return merger{}.merge(t, stored, seen, changed)
}

// updateShape returns stored JSON with the new defaults and names in seen, and with the members that the type t doesn't know.
func updateShape(t reflect.Type, stored, seen string) string {
	return merger{isOutdated: true}.merge(t, stored, seen, seen)
}

// merger adds the stored members that a type doesn't know to a changed value, because other versions of the program need them.
// It leaves out the old members that the type has read under a new name.
//
// Its methods get three forms of a value: stored, seen (the stored form as this program reads it), and changed.
type merger struct {
	// isOutdated is true if unchanged parts can have new defaults or old names too.
	isOutdated bool
	// inOwnJSON is true inside of a type with its own JSON, where encoding/json reads the values.
	inOwnJSON bool
}

func (m merger) merge(t reflect.Type, stored, seen, changed string) string {
	if stored == "" || seen == "" || stored == seen {
		return changed
	}
	t = jsontype.WithoutPointers(t)
	m.inOwnJSON = m.inOwnJSON || statejson.InfoOf(t).HasOwnJSON
	// Other languages have other forms for the same number, time or bytes.
	isBytes := strings.HasPrefix(seen, `{"`+jsontype.BytesMember+`":`)
	mayBeOutdated := m.isOutdated && !isBytes && (seen[0] == '{' || seen[0] == '[')
	switch {
	case seen == changed && !mayBeOutdated:
		return stored
	case stored[0] != seen[0] || stored[0] != changed[0], isBytes:
		return changed
	case stored[0] == '{':
		return m.mergeObject(t, stored, statejson.MembersOf(seen), statejson.MembersOf(changed))
	case stored[0] == '[':
		return m.mergeList(statejson.PartType(t, ""), jsontext.Split(stored), jsontext.Split(seen), jsontext.Split(changed))
	}
	return changed
}

func (m merger) mergeObject(t reflect.Type, storedText string, seen, changed statejson.Fields) string {
	stored, merged := statejson.MembersOf(storedText), maps.Clone(changed)
	current := statejson.WithCurrentNames(t, stored)
	for name, text := range current {
		switch {
		case changed[name] != "":
			merged[name] = m.merge(statejson.PartType(t, name), text, seen[name], changed[name])
		case seen[name] != "": // the method has removed it
		case !m.isConsumed(t, name, current, changed):
			merged[name] = text
		}
	}
	if maps.Equal(merged, stored) {
		return storedText
	}
	return statejson.ObjectOf(merged)
}

// isConsumed reports whether a stored member affects the value that a type with its own JSON reads. It also tries the member
// alone, because UnmarshalJSON may prefer the new name if both are stored.
func (m merger) isConsumed(t reflect.Type, name string, stored, changed statejson.Fields) bool {
	if !m.inOwnJSON || t.Kind() == reflect.Interface {
		return false
	}
	return slices.ContainsFunc([]statejson.Fields{stored, changed, {}}, func(others statejson.Fields) bool {
		with, without := maps.Clone(others), maps.Clone(others)
		with[name] = stored[name]
		delete(without, name)
		a, b := readBack(t, with), readBack(t, without)
		if maps.Equal(a, b) {
			return false
		}
		for other, text := range readBack(t, without) {
			if isRandom := b[other] != text; isRandom {
				delete(a, other)
				delete(b, other)
			}
		}
		return !maps.Equal(a, b)
	})
}

// readBack decodes an object with encoding/json, and returns the members of the result. It returns nil after an error.
func readBack(t reflect.Type, members statejson.Fields) statejson.Fields {
	defer func() { _ = recover() }() // UnmarshalJSON may rely on a member that this trial lacks
	v := statejson.NewPrivateValue(t)
	if json.Unmarshal([]byte(statejson.ObjectOf(members)), v.Addr().Interface()) != nil {
		return nil
	}
	read, _ := statejson.Encode(v)
	return read
}

// mergeList recognizes an item if it is unchanged, or by its ID. Its position could belong to another item by now.
func (m merger) mergeList(itemType reflect.Type, stored, seen, changed []string) string {
	merged := make([]string, len(changed))
	isUsed := make([]bool, len(seen))
	mergeBy := func(identify func(item string) string, mustBeUnique bool) {
		positions := map[string][]int{}
		for i, item := range seen {
			if !isUsed[i] {
				id := identify(item)
				positions[id] = append(positions[id], i)
			}
		}
		delete(positions, "")
		for i, item := range changed {
			if merged[i] != "" {
				continue
			}
			id := identify(item)
			same := positions[id]
			isAmbiguous := mustBeUnique && len(same) > 1
			if len(same) > 0 && !isAmbiguous {
				merged[i] = m.merge(itemType, stored[same[0]], seen[same[0]], item)
				positions[id], isUsed[same[0]] = same[1:], true
			}
		}
	}
	if len(stored) == len(seen) {
		mergeBy(func(item string) string { return item }, false)
		mergeBy(idOf, true)
	} else if len(stored) > len(seen) && slices.Equal(seen, changed) { // UnmarshalJSON may have skipped items that newer code needs
		return "[" + strings.Join(stored, ",") + "]"
	}
	for i, item := range changed {
		merged[i] = cmp.Or(merged[i], item)
	}
	return "[" + strings.Join(merged, ",") + "]"
}

// idOf returns the JSON of an item's ID, or "" if the ID is missing or empty.
func idOf(item string) string {
	if item[0] != '{' {
		return ""
	}
	members := statejson.MembersOf(item)
	if id := cmp.Or(members["id"], members["ID"]); !slices.Contains([]string{`""`, "0", "null"}, id) {
		return id
	}
	return ""
}
